/** What the chart renders and refuses. `make kubernetes` runs it. */
import { $ } from "bun";
import { expect, test } from "bun:test";
import { cp } from "node:fs/promises";
import { join } from "node:path";
import manifest from "../../package.json";
import { readFlags } from "../../src/cli/etcd/flags.ts";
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
  renderUpgrade,
  ROOT,
  storedSpec,
  type Manifest,
} from "./rendering.ts";

const VERSION = manifest.version;
const PLAIN = "auth.client.secureTransport=false";
const OPEN = "auth.rbac.allowNoneAuthentication=true";
const FOLLOW = "follow.source={http://etcd:2379}";

/** Only `make test-long` installs Helm. */
const { longTest } = needsProgram("helm");

const argsOf = ({ spec }: Manifest, container: number = 0): string[] =>
  spec.template.spec.containers[container]?.args ?? [];

const jobNameWith = async (values: string): Promise<string> =>
  find(await render(values), "Job", "raftkv-secrets").metadata.name;

const immutableFields = (object: Manifest): unknown[] =>
  ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates", "clusterIP"].map(
    (key) => storedSpec(object)[key],
  );

/** Resolves to the members' StatefulSet after an upgrade of what `before` has installed. */
async function upgrade(before: string, replicas: number, values: string): Promise<Manifest> {
  return find(await renderUpgrade(await render(before), replicas, values));
}

test("the chart has the version of the program", async () => {
  expect(Bun.YAML.parse(await Bun.file(`${CHART}/Chart.yaml`).text())).toMatchObject({
    version: VERSION,
    appVersion: VERSION,
  });
});

longTest("the released package renders what the folder does, without a secret or a hook", async () => {
  const path = `dist/release/raftkv-${VERSION}.tgz`;
  await $`make ${path} && helm lint --strict ${path}`.cwd(ROOT).quiet();
  const all = await render(PLAIN, join(ROOT, path));
  expect(all).toEqual(await render(PLAIN));
  expect(JSON.stringify(all)).not.toMatch(/"kind":"Secret"|helm\.sh\/hook/);
});

longTest.each([
  ["", true, false],
  ["auth.rbac.create=true", true, true],
  ["tls.existingSecret=mine,auth.rbac.existingSecret=mine", true, true],
  ["tls.certManager.enabled=true", true, false],
  ["auth.client.enableAuthentication=false", false, true],
  [PLAIN, false, true],
  [`${PLAIN},recover=none:restore`, false, true],
  [`${PLAIN},${OPEN}`, false, false],
  [`${PLAIN},${OPEN},auth.rbac.rootPassword=secret`, false, true],
  [`${PLAIN},${FOLLOW},follow.passwordSecret=etcd`, false, false],
])(
  "with %p, clients need a certificate: %p, and root gets a password: %p",
  async (values, certificate, password) => {
    expect(readFlags(argsOf(find(await render(values))), {}).flags).toMatchObject({
      "peer-client-cert-auth": true,
      "client-cert-auth": certificate,
      "require-auth": !certificate && !values.includes(OPEN),
      "root-password-file": password ? expect.any(String) : null,
    });
  },
);

longTest.each([
  ["replicas=3", "replicas"],
  ["replicaCount=-1", "replicaCount"],
  ["podSecurityContext.runAsUsr=1", "runAsUsr"],
  ["tls.caSecret=ca", "needs tls.existingSecret"],
  ["recover=restore", "recover"],
  ["auth.rbac.password=x", "password"],
  [`fullnameOverride=${"a".repeat(46)}`, "at most 45"],
  ["tls.existingSecret=mine,tls.certManager.enabled=true", "exclude each other"],
  ["backup.persistence.enabled=false", "needs backup.archive"],
  ["recover=a:restore,restore.at=5", "restore"],
  ["restore.none.source=s3://b/p", "recover=none:restore"],
  ["recover=none:restore,restore.none.source=file.db", "needs restore.none.existingClaim"],
  [`${FOLLOW},auth.rbac.create=true`, "no root password"],
  [`${FOLLOW},${PLAIN}`, "without a certificate or a password"],
])("%s is refused", async (values, text) => {
  await expect(render(values)).rejects.toThrow(text);
});

longTest("neither the size nor a restore changes the pods of members", async () => {
  const all = await render("replicaCount=5,recover=a:restore,restore.a.at=12000000");
  expect(find(all).spec.template).toEqual(find(await render("")).spec.template);
  expect(find(all).metadata.annotations).toMatchObject({ "raftkv/recover": "a:restore" });
  expect(argsOf(find(all, "StatefulSet", "raftkv-backup"), 1)).toEqual(
    expect.arrayContaining(["/var/lib/raftkv/archive", "--order=a:restore", "--at=12000000"]),
  );
});

longTest.each([
  ["", "", undefined],
  ["recover=old:empty", "recover=old:empty", "a:restore"],
  ["recover=old:empty", "recover=a:empty", "a:empty"],
])(
  "installed with %p and annotated with an order, an upgrade with %p sets the order %p",
  async (before, values, order) => {
    const set = find(await render(before));
    const annotations = { ...set.metadata.annotations, "raftkv/recover": "a:restore" };
    const upgraded = await renderUpgrade([{ ...set, metadata: { ...set.metadata, annotations } }], 3, values);
    expect<unknown>(find(upgraded).metadata.annotations?.["raftkv/recover"]).toBe(order);
  },
);

longTest.each([
  ["", "/var/lib/raftkv/archive"],
  ["backup.enabled=false", ""],
  [
    "backup.archive=s3://b/p,backup.keySecret=k,backup.extraArgs={--interval=1s,--s3-region=r}",
    "s3://b/p\n--archive-key=/run/raftkv-key/archive.key\n--s3-region=r",
  ],
])("with %p, the members know how to open the archive", async (values, archive) => {
  expect(find(await render(values)).metadata.annotations).toMatchObject({ "raftkv/archive": archive });
});

longTest("each container that calls the members can tell that it is a copy", async () => {
  const all = await render(`${FOLLOW},recover=a:restore`);
  const pods = [
    find(all),
    find(all, "StatefulSet", "raftkv-backup"),
    find(all, "Deployment", "raftkv-follow"),
  ];
  for (const container of pods.flatMap(({ spec }) => spec.template.spec.containers))
    expect(JSON.stringify(container)).toMatch(
      /RAFTKV_CHART_NAMESPACE","value":"storage".*RAFTKV_POD_NAMESPACE/,
    );
});

longTest("a restore accepts weak certificates if the backup agent does", async () => {
  const all = await render("recover=a:restore,backup.extraArgs[0]=--allow-weak-certificates");
  expect(argsOf(find(all, "StatefulSet", "raftkv-backup"), 1)).toContain("--allow-weak-certificates");
});

longTest(
  "extraArgs replace the chart's flags of the same name, because a command refuses two values",
  async () => {
    const backup = await render("backup.keep=1d,backup.extraArgs={--keep=2d}");
    const follow = await render("follow.source={http://etcd:2379},follow.extraArgs={--timeout=5}");
    expect(JSON.stringify(backup).match(/--keep=\w+/g)).toEqual(["--keep=2d"]);
    const agents = follow.flatMap(({ spec }) => spec?.template?.spec.containers ?? []);
    const { args = [] } = agents.find((each) => each.args?.includes("--timeout=5")) ?? {};
    expect(args.filter((arg) => arg.startsWith("--timeout"))).toEqual(["--timeout=5"]);
  },
);

longTest.each(["none", "a", "a@1"])(
  "the values of the order %s:restore do not apply to a later one",
  async (key) => {
    const earlier = ["existingClaim=old", "source=old", "at=5", "fromCluster=b"]
      .map((each) => `restore.${key}.${each}`)
      .join();
    expect(
      argsOf(find(await render(`${earlier},recover=${key}:restore`), "Deployment", "raftkv-restore")),
    ).toEqual(expect.arrayContaining(["/mnt/old", "--at=5", "--from-cluster=b"]));
    expect(await render(`${earlier},recover=a@2:restore`)).toEqual(await render("recover=a@2:restore"));
  },
);

longTest.each([
  ["existingClaim=old", "/mnt"],
  ["source=s3://b/p", "s3://b/p"],
])("the backup does not depend on a restore with %s", async (value, source) => {
  const all = await render(`recover=none:restore,restore.none.${value}`);
  expect(argsOf(find(all, "Deployment", "raftkv-restore"))[0]).toBe(source);
  expect(find(all, "StatefulSet", "raftkv-backup")).toEqual(
    find(await render(""), "StatefulSet", "raftkv-backup"),
  );
});

longTest("a subchart tells its members the path of the value that starts a restore", async () => {
  await using parent = await temporaryDirectory();
  const dependencies = [{ name: "raftkv", version: VERSION, alias: "kv" }];
  await Bun.write(
    `${parent.path}/Chart.yaml`,
    JSON.stringify({ apiVersion: "v2", name: "app", version: "1.0.0", dependencies }),
  );
  await cp(CHART, `${parent.path}/charts/raftkv`, { recursive: true });
  const all = await render("kv.recover=a:restore", parent.path);
  expect(find(all).metadata.annotations).toMatchObject({
    "raftkv/values-prefix": "kv.",
  });
  expect(argsOf(find(all, "StatefulSet", "raftkv-backup"), 1)).toContain("--order=a:restore");
});

test("the commands of compose.yaml keep the password in the folder of a later release, and build its image", async () => {
  await using home = await temporaryDirectory();
  const text = await Bun.file(`${CHART}/../compose.yaml`).text();
  const commands = text.match(/(?<=^# {3})(?!docker).*/gm)?.join("\n");
  const settingsIn = (folder: string): Promise<string> =>
    $`mkdir ${folder} && cd ${folder} && HOME=${home.path} sh -ec ${commands} && cat .env`
      .cwd(home.path)
      .text();
  expect(await settingsIn("first")).toBe(await settingsIn("later"));
  expect(Bun.YAML.parse(text)).toMatchObject({ services: { "raftkv-0": { pull_policy: "build" } } });
});

longTest("a Job gets another name exactly when its spec changes", async () => {
  const name = await jobNameWith("");
  expect(await jobNameWith("replicaCount=5")).toBe(name);
  expect(await jobNameWith("image.tag=next")).not.toBe(name);
  expect(await jobNameWith("podLabels.a=b")).not.toBe(name);
  expect(await jobNameWith("podAnnotations.a=b")).not.toBe(name);
});

longTest.each([
  ["", 7, "image.tag=next", 7],
  ["replicaCount=1", 3, "replicaCount=1", 3],
  ["", 0, "replicaCount=3", 3],
  ["replicaCount=5", 0, "replicaCount=5", 5],
  ["replicaCount=0", 0, "replicaCount=0", 0],
  ["persistence.size=1536Mi", 3, "persistence.size=1.5Gi", 3],
  [PLAIN, 3, `${PLAIN},recover=a:restore`, 3],
  [`${PLAIN},${FOLLOW},follow.passwordSecret=etcd`, 3, PLAIN, 3],
  ["", 1, "", 3],
  ["", 7, "replicaCount=5", 5],
  ["", 3, "replicaCount=0", 0],
  ["replicaCount=2", 2, "replicaCount=1", 1],
  ["replicaCount=5", 0, "replicaCount=3", 3],
  ["", 3, "replicaCount=1,recover=a:restore", 1],
  ["recover=a:restore", 5, "recover=a:restore", 5],
  ["", 3, PLAIN, 3],
  ["auth.rbac.rootPassword=a", 3, "auth.rbac.rootPassword=a", 3],
])(
  "installed with %p and scaled to %d, an upgrade with %p has %d pods",
  async (before, live, values, size) => {
    expect((await upgrade(before, live, values)).spec["replicas"]).toBe(size);
  },
);

longTest.each([
  ["", 3, "replicaCount=1", "does not shrink below 3"],
  ["", 3, "replicaCount=1,recover=none:restore", "does not shrink below 3"],
  ["replicaCount=7", 0, "replicaCount=3", "set replicaCount=7 first"],
  ["", 3, "persistence.size=9Gi", "Larger volumes"],
  ["", 3, "persistence.enabled=false", "Larger volumes"],
  ["", 3, "backup.persistence.storageClass=fast", "StatefulSet raftkv-backup"],
  ["fromManifests=true", 3, "", "adopt.yaml"],
  ["auth.rbac.rootPassword=a", 3, "auth.rbac.rootPassword=b", "would not change the cluster"],
])(
  "installed with %p and scaled to %d, an upgrade with %p is refused",
  async (before, live, values, text) => {
    await expect(upgrade(before, live, values)).rejects.toThrow(text);
  },
);

longTest(
  "adopt.yaml and kubernetes.yaml keep the objects of release 0.4, and their immutable fields",
  async () => {
    const released = parse(await $`git show afa4fc6c:src/release/kubernetes.yaml`.cwd(ROOT).text());
    const manifests = parse(await Bun.file(`${CHART}/../kubernetes.yaml`).text());
    for (const all of [manifests, await render("", CHART, `--values=${CHART}/adopt.yaml`)])
      expect(released.map(({ kind, metadata }) => immutableFields(find(all, kind, metadata.name)))).toEqual(
        released.map(immutableFields),
      );
  },
);

test("a member of kubernetes.yaml has a writable /var/tmp, which undo and export need", async () => {
  const manifests = parse(await Bun.file(`${CHART}/../kubernetes.yaml`).text());
  expect(find(manifests, "StatefulSet", "raftkv").spec.template.spec).toMatchObject({
    containers: [{ volumeMounts: expect.arrayContaining([{ name: "temporary", mountPath: "/var/tmp" }]) }],
    volumes: expect.arrayContaining([{ name: "temporary", emptyDir: {} }]),
  });
});

longTest("cert-manager replaces the Job", async () => {
  const all = await render("tls.certManager.enabled=true,tls.extraHosts={10.0.0.1,kv.example.com}");
  expect(all.map(({ kind }) => kind)).not.toContain("Job");
  expect(find(all, "Certificate", "raftkv-tls").spec).toMatchObject({
    issuerRef: { name: find(all, "Issuer", "raftkv-ca").metadata.name },
    dnsNames: expect.arrayContaining([
      "*.raftkv-headless.storage.svc",
      "raftkv.storage.svc.cluster.local",
      "kv.example.com",
    ]),
    ipAddresses: ["127.0.0.1", "10.0.0.1"],
  });
});

longTest("the alerts are those of alerts.yaml, for the metrics of this release", async () => {
  const all = await render("metrics.serviceMonitor.enabled=true,metrics.prometheusRule.enabled=true");
  expect(find(all, "ServiceMonitor").spec["endpoints"]).toMatchObject([{ port: "metrics" }]);
  const rules = JSON.stringify(find(all, "PrometheusRule").spec);
  const own = String.raw`namespace=\"storage\",job=\"raftkv-headless\"`;
  const { groups } = JSON.parse(rules) as { groups: { rules: { expr: string }[] }[] };
  for (const { expr } of groups.flatMap((group) => group.rules))
    expect(expr).not.toMatch(
      /\b(up|(raftkv|etcd|grpc_server|process)_\w+)\b(?!\{namespace="storage",job="raftkv-headless")/,
    );
  const unscoped: unknown = JSON.parse(rules.replaceAll(`{${own}}`, "").replaceAll(`${own},`, ""));
  expect(unscoped).toEqual(Bun.YAML.parse(await Bun.file(`${CHART}/alerts.yaml`).text()));
});

longTest("an upgrade names the pods from the first ordinal of the StatefulSet", async () => {
  const set = find(await render(""));
  const live = liveOf([{ ...set, spec: { ...set.spec, ordinals: { start: 20 } } }]);
  const { all, notes } = await renderOver({ ...RECORD, ...live }, "recover=a:restore");
  const backup = JSON.stringify(find(all, "StatefulSet", "raftkv-backup"));
  expect(backup).toContain("--to=raftkv-20.");
  expect(backup).toMatch(/--address=raftkv-20\.[^,]+,raftkv-21\.[^,]+,raftkv-22\./);
  expect(JSON.stringify(find(all, "Role"))).toContain('"raftkv-34"');
  expect(notes).toContain("exec raftkv-20 ");
  expect(JSON.stringify(all) + notes).not.toMatch(/raftkv-0\b/);
});

longTest.each([
  ["", "fullnameOverride=kv", "rename the StatefulSet raftkv to kv"],
  ["", "nameOverride=etcd", "rename the StatefulSet raftkv to raftkv-etcd"],
  ["fullnameOverride=kv", "", "rename the StatefulSet kv to raftkv"],
  ["fullnameOverride=kv", "fullnameOverride=kv,nameOverride=other", "set nameOverride=raftkv"],
])("an upgrade from %p to %p is refused", async (before, values, why) => {
  await expect(renderOver(liveOf(await render(before)), values, "--is-upgrade")).rejects.toThrow(why);
});

longTest("an upgrade creates its StatefulSet beside those of other releases and subcharts", async () => {
  const installed = await render("fullnameOverride=kv");
  const set = JSON.stringify(find(installed, "StatefulSet", "kv"));
  const others: readonly Manifest[] = [
    find(installed, "StatefulSet", "kv-backup"),
    JSON.parse(set.replaceAll('instance":"raftkv"', 'instance":"other"')),
    JSON.parse(set.replace('"name":"kv"', '"name":"sub"').replace('prefix":""', 'prefix":"sub."')),
    { kind: "StatefulSet", metadata: { name: "bare" } },
  ];
  expect(find((await renderOver(liveOf(others), "", "--is-upgrade")).all).spec["replicas"]).toBe(3);
});
