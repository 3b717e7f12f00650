/** An installation of the chart of release 0.5 can be upgraded with the values that it has. */
import { $ } from "bun";
import { expect } from "bun:test";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { needsProgram } from "../needs.ts";
import { find, render, renderUpgrade, ROOT, storedSpec, type Manifest } from "./rendering.ts";

const RELEASED_CHART = "95f98a20:src/release/chart";
const ALL_VALUES = `${import.meta.dir}/released-values.yaml`;
const { longTest } = needsProgram("helm");

/** The fields that the API server does not let an update change, by kind. */
const IMMUTABLE: Readonly<Record<string, readonly string[]>> = {
  StatefulSet: [
    "selector",
    "serviceName",
    "podManagementPolicy",
    "volumeClaimTemplates",
    "revisionHistoryLimit",
  ],
  Deployment: ["selector"],
  Job: ["selector", "template", "completions", "completionMode", "podFailurePolicy"],
  Service: ["clusterIP"],
  RoleBinding: ["roleRef"],
  Secret: ["type"],
};

interface Schema {
  readonly properties?: Readonly<Record<string, Schema>>;
}

function pathsOf({ properties = {} }: Schema): readonly string[] {
  return Object.entries(properties).flatMap(([name, schema]) =>
    [name].concat(pathsOf(schema).map((path) => `${name}.${path}`)),
  );
}

function repositoryOf(all: readonly Manifest[]): string {
  return /"image":"([^"]+):/.exec(JSON.stringify(find(all)))?.[1] ?? "";
}

function immutableFields(all: readonly Manifest[]): ReadonlyMap<string, object> {
  return new Map(
    all.map((each) => {
      const fields = Object.entries({ ...each, ...storedSpec(each) }).filter(([key]) =>
        IMMUTABLE[each.kind]?.includes(key),
      );
      return [`${each.kind}/${each.metadata.name}`, Object.fromEntries(fields)];
    }),
  );
}

longTest("released-values.yaml sets every value in the schema of 0.5", async () => {
  const values = Bun.YAML.parse(await Bun.file(ALL_VALUES).text());
  const schema: Schema = await $`git show ${RELEASED_CHART}/values.schema.json`.cwd(ROOT).json();
  for (const path of pathsOf(schema)) expect(values).toHaveProperty(path);
});

longTest.each([
  ["no", ""],
  ["no", "persistence.enabled=false,backup.enabled=false,replicaCount=1,podAntiAffinityPreset="],
  ["no", "auth.client.secureTransport=false,auth.rbac.allowNoneAuthentication=true,service.type=NodePort"],
  ["no", "auth.rbac.rootPassword=example,tls.existingSecret=mine,image.tag=5,image.pullPolicy=Never"],
  ["no", "tls.certManager.enabled=true,autoCompactionMode=revision,autoCompactionRetention=1000"],
  ["no", "recover=a@2:force:raftkv-2:raftkv-0+raftkv-1,podAntiAffinityPreset=hard"],
  ["no", "recover=a:empty,backup.archive=s3://b/p,backup.persistence.enabled=false"],
  ["no", "recover=a:restore,restore.a.at=2026-01-01T00:00:00Z"],
  ["no", "global.storageClass=fast,global.imageRegistry=mirror.example.com,global.imagePullSecrets={a}"],
  ["no", "global.storageClass.name=fast,global.imageRegistry.url=a,global.imagePullSecrets.a=b,global.c=1"],
  ["no", "podSecurityContext.enabled=true,podSecurityContext.unknown=1,enabled=false"],
  ["default", ""],
  ["adopting", ""],
  ["all", ""],
  ["all", "follow.source={https://etcd:2379},auth.rbac.create=false,auth.rbac.existingSecret="],
] as const)(
  "an upgrade from 0.5 with %s values in a file and %p keeps all objects, and their immutable fields",
  async (file, values) => {
    await using released = await temporaryDirectory();
    await $`git archive ${RELEASED_CHART} | tar -x -C ${released.path}`.cwd(ROOT);
    const paths = {
      default: `${released.path}/values.yaml`,
      adopting: `${released.path}/adopt.yaml`,
      all: ALL_VALUES,
    };
    const flags = file === "no" ? [] : [`--values=${paths[file]}`];
    const installed = await render(values, released.path, ...flags);
    const replicas = Number(find(installed).spec["replicas"]);
    const upgraded = await renderUpgrade(installed, replicas, values, ...flags);

    expect(find(upgraded).spec["replicas"]).toBe(replicas);
    expect(repositoryOf(upgraded)).toBe(repositoryOf(installed));
    const after = immutableFields(upgraded);
    for (const [name, fields] of immutableFields(installed)) {
      // A Job gets another name when its spec changes.
      if (name.startsWith("Job/") && !after.has(name)) continue;
      expect(after.get(name), name).toEqual(fields);
    }
  },
);

longTest.each(["storageClass", "defaultStorageClass"])(
  "without a view of the cluster, ignoreGlobal keeps the image and the claims of 0.5 in spite of global.%s",
  async (key) => {
    await using released = await temporaryDirectory();
    await $`git archive ${RELEASED_CHART} | tar -x -C ${released.path}`.cwd(ROOT);
    const values = `global.${key}=fast,global.imageRegistry=mirror.example.com,global.imagePullSecrets={a}`;
    const installed = await render(values, released.path);
    const upgraded = await render(`${values},ignoreGlobal=true`);

    expect(upgraded).toEqual(await render(""));
    expect(repositoryOf(upgraded)).toBe(repositoryOf(installed));
    for (const name of ["StatefulSet/raftkv", "StatefulSet/raftkv-backup"])
      expect(immutableFields(upgraded).get(name)).toEqual(immutableFields(installed).get(name));
  },
);
