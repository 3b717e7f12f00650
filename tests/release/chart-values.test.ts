/** Each value of the chart has an effect, is refused, or is named in the notes. */
import { $ } from "bun";
import { expect } from "bun:test";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { needsProgram } from "../needs.ts";
import {
  CHART,
  find,
  liveOf,
  parse,
  RECORD,
  render,
  renderOver,
  ROOT,
  type Live,
  type Manifest,
} from "./rendering.ts";

const { longTest } = needsProgram("helm");

interface Schema {
  readonly $ref?: string;
  readonly type?: string | readonly string[];
  readonly enum?: readonly string[];
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly definitions?: Readonly<Record<string, Schema>>;
}

const SCHEMA: Schema = await Bun.file(`${CHART}/values.schema.json`).json();
const FOLLOW = "follow.source={http://etcd:2379},follow.passwordSecret=etcd";
const ALL_PODS = `${FOLLOW},recover=none:restore,restore.none.source=s3://b/p`;

/** The values that those with a prefix depend on. */
const NEEDS: Readonly<Record<string, string>> = {
  "auth.rbac.existingSecretPasswordKey": "auth.rbac.existingSecret=mine",
  "auth.rbac.allowNoneAuthentication": "auth.client.secureTransport=false",
  "tls.caSecret": "tls.existingSecret=mine",
  "tls.certManager": "tls.certManager.enabled=true",
  "backup.persistence": "backup.archive=s3://b/p",
  ignoreGlobal: "global.storageClass=fast",
  restore: "recover=a:restore",
  follow: FOLLOW,
  metrics: Object.keys(SCHEMA.properties?.["metrics"]?.properties ?? {})
    .map((key) => `metrics.${key}.enabled=true`)
    .join(),
};

/** A value other than the default, by the last key of its path, or else by its type. */
const SAMPLES: Readonly<Record<string, unknown>> = {
  global: { storageClass: "other" },
  replicaCount: 5,
  size: "9Gi",
  extraEnvVars: [{ name: "OTHER" }],
  topologySpreadConstraints: [{ maxSkew: 1 }],
  tolerations: [{ operator: "Exists" }],
  podSecurityContext: { runAsUser: 5 },
  archive: "s3://other",
  keep: "9d",
  extraArgs: ["--other"],
  recover: "a:empty",
  restore: { a: { at: 5 } },
  source: ["http://other:2379"],
  interval: "9s",
  string: "other",
  integer: 99,
  array: ["other"],
  object: { other: "other" },
};

function leavesOf(given: Schema, path: readonly string[] = []): [string, Schema][] {
  const schema = SCHEMA.definitions?.[given.$ref?.split("/").at(-1) ?? ""] ?? given;
  if (schema.properties === undefined) return [[path.join("."), schema]];
  return Object.entries(schema.properties).flatMap(([key, each]) => leavesOf(each, [...path, key]));
}

/** Returns settings that must all render differently. undefined stands for the default. */
function samplesOf(path: string, schema: Schema): readonly unknown[] {
  const [type = ""] = [schema.type].flat();
  if (type === "boolean") return [true, false];
  return schema.enum ?? [undefined, SAMPLES[path.split(".").at(-1) ?? ""] ?? SAMPLES[type]];
}

async function renderWith(path: string, value: unknown): Promise<string> {
  const [, needed = ""] = Object.entries(NEEDS).find(([prefix]) => path.startsWith(prefix)) ?? [];
  if (value === undefined) return JSON.stringify(await render(needed));
  const others = needed.split(",").filter((each) => !each.startsWith(`${path}=`));
  return JSON.stringify(await render(others.join(), CHART, `--set-json=${path}=${JSON.stringify(value)}`));
}

async function expectInAllPods(values: string, template: object): Promise<void> {
  const pods = (await render(`${ALL_PODS},${values}`)).flatMap(({ spec }) => spec?.template ?? []);
  expect(pods).toHaveLength(5);
  for (const pod of pods) expect(pod).toMatchObject(template);
}

const imagesOf = (all: readonly Manifest[]): readonly string[] => [
  ...new Set(JSON.stringify(all).match(/(?<="image":")[^"]+/g)),
];

// Only a parent chart reads "enabled". "chartReference" is only accepted, because stored values can have it.
longTest.each(leavesOf(SCHEMA).filter(([path]) => path !== "enabled" && path !== "chartReference"))(
  "%s changes the objects, and null leaves no placeholder in them",
  async (path, schema) => {
    const results = await Promise.all(samplesOf(path, schema).map((value) => renderWith(path, value)));
    expect(new Set(results).size).toBe(results.length);
    expect(await renderWith(path, null).catch(() => "refused")).not.toMatch(/<nil>|%!|=null"|"--[\w-]+="/);
  },
);

longTest.each<[string, object]>([
  ["podLabels.a=b,podAnnotations.c=d", { metadata: { labels: { a: "b" }, annotations: { c: "d" } } }],
  ["nodeSelector.a=b,priorityClassName=c", { spec: { nodeSelector: { a: "b" }, priorityClassName: "c" } }],
  [
    "image.pullSecrets={a},global.imagePullSecrets={a,b}",
    { spec: { imagePullSecrets: [{ name: "a" }, { name: "b" }] } },
  ],
  ["global.imagePullSecrets[0].name=a", { spec: { imagePullSecrets: [{ name: "a" }] } }],
])("%s reaches all pods", expectInAllPods);

longTest.each([
  ["image.registry=", "mirror.example/raftkv:1"],
  ["image.repository=team/kv", "mirror.example/team/kv:1"],
  ["image.registry=own.example", "own.example/raftkv:1"],
  ["image.repository=own.example/kv", "own.example/kv:1"],
])("with a global registry and %s, the image is %s", async (values, image) => {
  expect(
    imagesOf(await render(`${ALL_PODS},global.imageRegistry=mirror.example,image.tag=1,${values}`)),
  ).toEqual([image]);
});

longTest("a global registry replaces the default of a published chart", async () => {
  await using directory = await temporaryDirectory();
  const path = `${directory.path}/chart.tgz`;
  await $`make ${path} CHART=${path} IMAGE=public.example/team/kv`.cwd(ROOT).quiet();
  expect(imagesOf(await render("image.tag=1", path))).toEqual(["public.example/team/kv:1"]);
  expect(imagesOf(await render("image.tag=1,global.imageRegistry=mirror", path))).toEqual([
    "mirror/team/kv:1",
  ]);
});

longTest("a global registry that 0.5 has ignored stays ignored until it changes", async () => {
  let all: readonly Manifest[] = [{ ...find(await render("")), metadata: { name: "raftkv" } }];
  for (const [registry, prefix] of [
    ["a", ""],
    ["a", ""],
    ["b", "b/"],
    ["a", "a/"],
  ]) {
    const upgraded = await renderOver(liveOf(all), `image.tag=1,global.imageRegistry=${registry}`);
    all = upgraded.all;
    expect(imagesOf(all)).toEqual([`${prefix}raftkv:1`]);
    expect(upgraded.notes.includes("global.imageRegistry")).toBe(prefix === "");
  }
});

longTest("a long number in a file is a valid tag", async () => {
  expect(imagesOf(await render("", CHART, "--set-json=image.tag=20260101"))).toEqual(["raftkv:20260101"]);
});

longTest.each(["storageClass", "defaultStorageClass"])(
  "global.%s is the class of claims without their own",
  async (key) => {
    const all = await render(`global.${key}=fast,backup.persistence.storageClass=slow`);
    expect(JSON.stringify(find(all))).toContain('"storageClassName":"fast"');
    expect(JSON.stringify(find(all, "StatefulSet", "raftkv-backup"))).toContain('"storageClassName":"slow"');
  },
);

longTest("podSecurityContext.enabled is a switch, and no field of a pod", async () => {
  expect(await renderWith("podSecurityContext.enabled", true)).not.toContain('"enabled"');
  const all = await render(`${ALL_PODS},podSecurityContext.enabled=false`);
  expect(JSON.stringify(all)).not.toMatch(/"enabled"|runAsUser|fsGroup|"defaultMode":288/);
});

longTest.each([
  "enabled=false",
  "global.imageRegistri=a",
  "podAntiAffinityPreset=hard,affinity.a=b",
  "tls.extraHosts={a},tls.existingSecret=mine",
  "auth.rbac.allowNoneAuthentication=true",
  "backup.archive=s3://b,backup.enabled=false",
  "follow.tlsSecret=a",
])("the notes name the first value of %s, which has no effect", async (values) => {
  expect((await renderOver({}, values)).notes).toContain(`no effect:\n  ${values.split("=")[0]}:`);
});

longTest("values that act cause no warning", async () => {
  expect(
    (await renderOver({}, `${ALL_PODS},global.imageRegistry=a,global.storageClass=b`)).notes,
  ).not.toContain("WARNING");
});

longTest("the only Job is one that ends, because Flux waits for Jobs", async () => {
  const all = await render(ALL_PODS);
  expect(all.filter(({ kind }) => kind === "Job")).toEqual([find(all, "Job", "raftkv-secrets")]);
});

longTest("claim templates have the type that Argo CD compares", async () => {
  for (const all of [await render(""), parse(await Bun.file(`${CHART}/../kubernetes.yaml`).text())])
    for (const name of ["raftkv", "raftkv-backup"])
      expect(find(all, "StatefulSet", name).spec["volumeClaimTemplates"]).toMatchObject([
        { apiVersion: "v1", kind: "PersistentVolumeClaim" },
      ]);
});

longTest.each<[string, Live]>([
  ["", {}],
  ["persistence.enabled=false", {}],
  ["recover=earlier:empty", {}],
  ["", { "PersistentVolumeClaim/data-raftkv-0": { metadata: { deletionTimestamp: "now" } } }],
])("an install with %p over a record and %j says what to delete", async (values, live) => {
  await expect(renderOver({ ...RECORD, ...live }, values)).rejects.toThrow(
    "kubectl delete configmap raftkv-cluster -n storage",
  );
});

longTest.each<[string, Live]>([
  ["recover=a:restore", {}],
  ["replicaCount=0", {}],
  ["", { "PersistentVolumeClaim/data-raftkv-4": { metadata: {} } }],
])("an install with %p over a record and %j goes on", async (values, live) => {
  expect((await renderOver({ ...RECORD, ...live }, values)).notes).not.toContain("delete");
});

longTest("an install without persistence does not take existing claims for gone", async () => {
  const live = { ...RECORD, "PersistentVolumeClaim/data-raftkv-1": { metadata: {} } };
  await expect(renderOver(live, "persistence.enabled=false")).rejects.toThrow("persistence.enabled=true");
});

longTest.each([
  [0, "raftkv-0"],
  [1, undefined],
])("with %d ready pods, the notes advise to delete %p", async (readyReplicas, pods) => {
  const live = {
    "StatefulSet/raftkv": { ...find(await render("")), status: { readyReplicas } },
    "Pod/raftkv-0": { status: {} },
    "Pod/raftkv-1": { status: { containerStatuses: [{ name: "raftkv", started: true }] } },
  };
  expect<unknown>(/delete pod (.*) --/.exec((await renderOver(live, "")).notes)?.[1]).toBe(pods);
});
