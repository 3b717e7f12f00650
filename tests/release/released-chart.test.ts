/** An installation of the chart of release 0.5 to 0.8 can be upgraded with the values that it has. */
import { $ } from "bun";
import { describe, expect } from "bun:test";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { needsProgram } from "../needs.ts";
import { find, render, renderUpgrade, ROOT, storedSpec, type Manifest } from "./rendering.ts";

const CHARTS = {
  "0.5": "95f98a20:src/release/chart",
  "0.6": "08ae288b:src/release/chart",
  "0.7": "fe22a866:src/release/chart",
  "0.8": "9f757db6:src/release/chart",
} as const;
const VALUES_OF_0_5 = `${import.meta.dir}/released-values.yaml`;
const VALUES_OF_0_6 = [VALUES_OF_0_5, `${import.meta.dir}/released-values-0.6.yaml`];
/** The files that together set every value of a release. */
const ALL_VALUES = {
  "0.5": [VALUES_OF_0_5],
  "0.6": VALUES_OF_0_6,
  "0.7": VALUES_OF_0_6,
  "0.8": VALUES_OF_0_6,
} as const;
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

function hasPath(values: unknown, path: string): boolean {
  return path.split(".").reduce((parent, name) => Object(parent)[name], values) !== undefined;
}

describe.each(["0.5", "0.6", "0.7", "0.8"] as const)("release %s", (release) => {
  longTest("the files of released values set every value in its schema", async () => {
    const files = await Promise.all(
      ALL_VALUES[release].map(async (path) => Bun.YAML.parse(await Bun.file(path).text())),
    );
    const schema: Schema = await $`git show ${CHARTS[release]}/values.schema.json`.cwd(ROOT).json();
    expect(pathsOf(schema).filter((path) => !files.some((values) => hasPath(values, path)))).toEqual([]);
  });

  longTest("an upgrade that renames the StatefulSet is refused", async () => {
    await using released = await temporaryDirectory();
    await $`git archive ${CHARTS[release]} | tar -x -C ${released.path}`.cwd(ROOT);
    const upgrade = renderUpgrade(await render("", released.path), 3, "fullnameOverride=kv");
    await expect(upgrade).rejects.toThrow("fullnameOverride=raftkv");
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
    // From 0.6 on, the chart refuses an unknown field at installation.
    [
      "no",
      `podSecurityContext.enabled=true,${release === "0.5" ? "podSecurityContext.unknown=1," : ""}enabled=false`,
    ],
    ["default", ""],
    ["adopting", ""],
    ["all", ""],
    ["all", "follow.source={https://etcd:2379},auth.rbac.create=false,auth.rbac.existingSecret="],
  ] as const)(
    "an upgrade with %s values in a file and %p keeps all objects, and their immutable fields",
    async (file, values) => {
      await using released = await temporaryDirectory();
      await $`git archive ${CHARTS[release]} | tar -x -C ${released.path}`.cwd(ROOT);
      const paths = {
        no: [],
        default: [`${released.path}/values.yaml`],
        adopting: [`${released.path}/adopt.yaml`],
        all: ALL_VALUES[release],
      };
      const flags = paths[file].map((path) => `--values=${path}`);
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
});

longTest.each(["storageClass", "defaultStorageClass"])(
  "without a view of the cluster, ignoreGlobal keeps the image and the claims of 0.5 in spite of global.%s",
  async (key) => {
    await using released = await temporaryDirectory();
    await $`git archive ${CHARTS["0.5"]} | tar -x -C ${released.path}`.cwd(ROOT);
    const values = `global.${key}=fast,global.imageRegistry=mirror.example.com,global.imagePullSecrets={a}`;
    const installed = await render(values, released.path);
    const upgraded = await render(`${values},ignoreGlobal=true`);

    expect(upgraded).toEqual(await render(""));
    expect(repositoryOf(upgraded)).toBe(repositoryOf(installed));
    for (const name of ["StatefulSet/raftkv", "StatefulSet/raftkv-backup"])
      expect(immutableFields(upgraded).get(name)).toEqual(immutableFields(installed).get(name));
  },
);
