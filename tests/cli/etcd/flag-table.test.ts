import { expect, test } from "bun:test";
import { join } from "node:path";
import { readFlags } from "../../../src/cli/etcd/flags.ts";
import { flagsPage } from "../../../src/release/flags-page.ts";
import { runCommand } from "../command-answer.ts";
import { temporaryDirectory } from "../temporary-directory.ts";

/** The flags that etcd 3.4, 3.5.21, 3.6.4 and 3.7.4 define. */
const SWITCHES = `
auto-tls client-cert-auth discovery-insecure-skip-tls-verify discovery-insecure-transport enable-distributed-tracing
enable-grpc-gateway enable-log-rotation enable-pprof enable-v2 experimental-compact-hash-check-enabled
experimental-enable-distributed-tracing experimental-enable-lease-checkpoint
experimental-enable-lease-checkpoint-persist experimental-initial-corrupt-check experimental-memory-mlock
experimental-peer-skip-client-san-verification experimental-stop-grpc-service-on-defrag
experimental-txn-mode-write-with-shared-buffer force-new-cluster initial-election-tick-advance memory-mlock
peer-auto-tls peer-client-cert-auth peer-skip-client-san-verification pre-vote socket-reuse-address socket-reuse-port
strict-reconfig-check unsafe-no-fsync version debug next-cluster-version-compatible`;

const OPTIONS = `
advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention backend-batch-interval
backend-batch-limit backend-bbolt-freelist-type bcrypt-cost bootstrap-defrag-threshold-megabytes cert-file cipher-suites
client-cert-allowed-hostname client-cert-file client-crl-file client-key-file compact-hash-check-time
compaction-batch-limit compaction-sleep-interval config-file corrupt-check-time cors data-dir discovery discovery-cacert
discovery-cert discovery-dial-timeout discovery-endpoints discovery-fallback discovery-keepalive-time
discovery-keepalive-timeout discovery-key discovery-password discovery-proxy discovery-request-timeout discovery-srv
discovery-srv-name discovery-token discovery-user distributed-tracing-address distributed-tracing-instance-id
distributed-tracing-sampling-rate distributed-tracing-service-name downgrade-check-time election-timeout
experimental-bootstrap-defrag-threshold-megabytes experimental-compact-hash-check-time
experimental-compaction-batch-limit experimental-compaction-sleep-interval experimental-corrupt-check-time
experimental-distributed-tracing-address experimental-distributed-tracing-instance-id
experimental-distributed-tracing-sampling-rate experimental-distributed-tracing-service-name
experimental-downgrade-check-time experimental-enable-v2v3 experimental-snapshot-catch-up-entries
experimental-snapshot-catchup-entries experimental-warning-apply-duration experimental-warning-unary-request-duration
experimental-watch-progress-notify-interval feature-gates grpc-keepalive-interval grpc-keepalive-min-time
grpc-keepalive-timeout heartbeat-interval host-whitelist initial-advertise-peer-urls initial-cluster
initial-cluster-state initial-cluster-token key-file listen-client-http-urls listen-client-urls listen-metrics-urls
listen-peer-urls log-format log-level log-outputs log-rotation-config-json logger max-concurrent-streams max-learners
max-request-bytes max-snapshots max-txn-ops max-wals metrics name peer-cert-allowed-cn peer-cert-allowed-hostname
peer-cert-file peer-client-cert-file peer-client-key-file peer-crl-file peer-key-file peer-trusted-ca-file proxy
proxy-dial-timeout proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout quota-backend-bytes
raft-read-timeout raft-write-timeout self-signed-cert-validity snapshot-catchup-entries snapshot-count tls-max-version
tls-min-version trusted-ca-file v2-deprecation wal-dir warning-apply-duration warning-unary-request-duration
watch-progress-notify-interval experimental-backend-bbolt-freelist-type log-output log-package-levels`;

function words(text: string): readonly string[] {
  return text.trim().split(/\s+/);
}

async function readFile(yaml: string | Buffer, args: readonly string[] = [], variables = {}) {
  await using directory = await temporaryDirectory();
  const path = join(directory.path, "etcd.yml");
  await Bun.write(path, yaml);
  return readFlags([`--config-file=${path}`, ...args], variables);
}

test("every flag of etcd is known, and takes a value if it does in etcd", () => {
  const args = [
    ...words(SWITCHES).map((name) => [`--${name}`]),
    ...words(OPTIONS).map((name) => [`--${name}`, ""]),
  ];
  for (const each of args)
    expect([each, readFlags([...each, "--name=a"], {}).flags.name]).toEqual([each, "a"]);
});

test("docs/etcd-flags.md is what src/release/flags-page.ts prints", async () => {
  expect(await Bun.file(join(import.meta.dir, "../../../docs/etcd-flags.md")).text()).toBe(flagsPage());
});

test.each(["--help", "-help"])("%s names flags of all three kinds", async (flag) => {
  const { stdout } = (await runCommand(["etcd", flag])).output;
  for (const name of ["--max-txn-ops N", "--max-wals", "--discovery-srv"]) expect(stdout).toContain(name);
});

test.each<[name: string, text: string, yaml: string, value: unknown]>([
  ["max-txn-ops", "0x400", "max-txn-ops: 1024", 1024],
  ["max-txn-ops", "0", "max-txn-ops: 0", 0],
  ["max-request-bytes", "10_485_760", "Max-Request-Bytes: 10485760", 10_485_760],
  ["snapshot-count", "010", "snapshot-count: 8", 8],
  ["quota-backend-bytes", "8000000000", "quota-backend-bytes: 8.0e+9", 8e9],
  ["watch-progress-notify-interval", "5s", "experimental-watch-progress-notify-interval: 5000000000", 5000],
  ["auto-compaction-retention", "1", "auto-compaction-retention: 1", { count: 1 }],
  ["log-level", "WARNING", "log-level: warn", "warn"],
  ["log-outputs", "stderr, /l,", "log-outputs: [stderr, /l]", ["stderr", "/l"]],
  ["force-new-cluster", "T", "force-new-cluster: yes", true],
  ["enable-grpc-gateway", "0", "enable-grpc-gateway: off", false],
  ["cors", "*", "cors: '*'", ["*"]],
  ["client-cert-auth", "True", "client-transport-security: { client-cert-auth: true }", true],
  ["client-cert-file", "/c", "client-transport-security: { client-cert-file: /c }", "/c"],
  ["client-crl-file", "/r", "client-crl-file: /r", "/r"],
  [
    "client-cert-allowed-hostname",
    "a,b",
    "client-transport-security: { allowed-hostname: [a, b] }",
    ["a", "b"],
  ],
  ["peer-cert-allowed-cn", "a", '{"peer-transport-security": {"allowed-cn": ["a"]}}', ["a"]],
  ["client-cert-allowed-cn", "a,b", "client-transport-security: { allowed-cn: [a, b] }", ["a", "b"]],
  ["bcrypt-cost", "12", "bcrypt-cost: 12", 12],
  ["peer-client-cert-auth", "1", "peer-transport-security:\n  client-cert-auth: true", true],
  [
    "listen-client-urls",
    "HTTP://[::]:1,unixs:/run/a%20b,unix://localhost:2",
    "listen-client-urls: http://[::]:1, unixs:///run/a b, unix://localhost:2",
    [
      { host: "::", port: 1, isTls: false },
      { host: "localhost", port: 0, isTls: true, socketPath: "/run/a b" },
      { host: "localhost", port: 0, isTls: false, socketPath: "localhost:2" },
    ],
  ],
])("--%s=%s, its variable and %j mean the same", async (name, text, yaml, value) => {
  const variable = `ETCD_${name.toUpperCase().replaceAll("-", "_")}`;
  const all = [
    readFlags([`--${name}=${text}`], {}),
    readFlags([], { [variable]: text }),
    await readFile(yaml),
  ];
  expect(all.map(({ flags }) => Reflect.get(flags, name))).toEqual([value, value, value]);
});

test("a file replaces flags and variables, which are named, except those that etcd lacks", async () => {
  const { flags, ignoredFlagsByReason } = await readFile("name: a", ["--data-dir=/d"], {
    ETCD_PROXY: "on",
    ETCD_INSECURE: "1",
  });
  expect(flags).toMatchObject({ name: "a", "data-dir": null, insecure: true });
  expect([...ignoredFlagsByReason.values()]).toEqual([["proxy", "data-dir"]]);
});

test("a file with empty and default values, like etcd's sample, changes nothing", async () => {
  const { flags } = await readFile(`
# A comment
name: 'default'
data-dir:
wal-dir: ""
cors:
discovery:
discovery-fallback: 'proxy'
discovery-srv:
initial-cluster:
strict-reconfig-check: false
enable-v2: false
proxy: off
proxy-read-timeout: 0
client-transport-security:
  cert-file:
  auto-tls: false
peer-transport-security:
cipher-suites: [
]
force-new-cluster: false
tls-min-version: 'TLS1.2'
`);
  expect({ ...flags, "config-file": null }).toEqual(readFlags([], {}).flags as never);
});

test.each<[string | Buffer]>([
  ["name: a\n---\n"],
  ["---\r\nname: a\r\n---"],
  ["\uFEFF%YAML 1.1\n# first\n--- # second\nname: a\n...\nnot: [yaml"],
  ["name: a\n---\nname: b\n"],
  ["name: b\nname: a\n"],
  ["name: a\rdata-dir: /d\r"],
  ['cipher-suites: [\n  A,\n  B\n]\nlisten-client-urls: "http://a:1,\n  http://b:2"\nname: a\n'],
  [Buffer.from("\uFEFFname: a\r\n", "utf16le")],
  [Buffer.from("\uFEFFname: a\r\n", "utf16le").swap16()],
])("the file %j is read as etcd reads it", async (yaml) => {
  expect((await readFile(yaml)).flags.name).toBe("a");
});

test("the file of RKE2 and k3s", async () => {
  const { flags, ignoredFlagsByReason } = await readFile(`
advertise-client-urls: https://10.0.0.1:2379
client-transport-security: { cert-file: /s.crt, client-cert-auth: true, key-file: /s.key, trusted-ca-file: /ca.crt }
election-timeout: 5000
experimental-initial-corrupt-check: true
heartbeat-interval: 500
initial-cluster: n-1=https://10.0.0.1:2380
listen-client-http-urls: https://127.0.0.1:2382
listen-metrics-urls: http://127.0.0.1:2381
log-outputs:
- stderr
logger: zap
name: n-1
peer-transport-security: { cert-file: /p.crt, client-cert-auth: true, key-file: /p.key, trusted-ca-file: /pca.crt }
socket-options: { reuse-address: true, reuse-port: true }
misspelled: 1
`);
  expect(flags).toMatchObject({
    "cert-file": "/s.crt",
    "peer-trusted-ca-file": "/pca.crt",
    "listen-client-http-urls": [{ port: 2382 }],
  });
  expect([...ignoredFlagsByReason.values()].flat()).toEqual([
    "initial-corrupt-check",
    "logger",
    "misspelled",
    "socket-reuse-address",
    "socket-reuse-port",
  ]);
});

test.each<[recipe: string, args: string, variables: string, expected: object]>([
  [
    "kubeadm",
    "--feature-gates=InitialCorruptCheck=true --experimental-initial-corrupt-check=true --watch-progress-notify-interval=5s --snapshot-count=10000",
    "ETCD_SERVICE_HOST=10.0.0.9 ETCD_PORT=tcp://10.0.0.9:2379 ETCD_DISCOVERY_PORT=tcp://10.0.0.8:1",
    { "snapshot-count": 10_000 },
  ],
  [
    "k0s",
    "--enable-pprof=false --tls-min-version=TLS1.2 --cipher-suites=A,B --auth-token=jwt,pub-key=/p,priv-key=/k,sign-method=RS512,ttl=10m",
    "ETCD_UNSUPPORTED_ARCH=arm",
    { "auth-token": { method: "RS512", publicKeyPath: "/p", privateKeyPath: "/k", lifetimeMs: 600_000 } },
  ],
  [
    "Kubespray",
    "--",
    "ETCD_METRICS=basic ETCD_PROXY=off ETCD_ENABLE_V2=true ETCD_AUTO_COMPACTION_RETENTION=8 ETCD_PEER_CLIENT_CERT_AUTH=True",
    { "peer-client-cert-auth": true },
  ],
  [
    "Cilium",
    "--listen-metrics-urls=http://[10.0.0.1]:9963 --metrics=basic",
    "ETCDCTL_API=3",
    { "listen-metrics-urls": [{ host: "10.0.0.1", port: 9963 }] },
  ],
  [
    "Bitnami",
    "--",
    "ETCD_AUTH_TOKEN=jwt,priv-key=/k,sign-method=RS256,ttl=10m ETCD_ROOT_PASSWORD=x ETCD_CONF_FILE=/c ETCD_TRUSTED_CA_FILE= ETCD_SNAPSHOTS_DIR=/s",
    { "auth-token": { publicKeyPath: null }, "trusted-ca-file": null },
  ],
  [
    "Debian's defaults",
    "--discovery= --proxy=off",
    "ETCD_NAME=a ETCD_INITIAL_CLUSTER=default=http://localhost:2380 ETCD_DISCOVERY_FALLBACK=proxy ETCD_MAX_WALS=5 ETCD_DEBUG=false ETCD_LOG_PACKAGE_LEVELS=x",
    { name: "a", "initial-cluster": null },
  ],
])("the settings of %s", (_, args, variables, expected) => {
  const environment = Object.fromEntries(words(variables).map((pair) => pair.split(/=(.*)/)));
  expect(readFlags(words(args), environment).flags).toMatchObject(expected);
});

test.each([
  ["gateway start", '"etcd gateway" is not supported: give clients'],
  ["grpc-proxy start", '"etcd grpc-proxy" is not supported'],
  ["--cors=example.com", "origins such as"],
  ["--listen-peer-urls=unix://a%20b:1", "no spaces"],
  ["--tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "is above"],
  ["--config-file=/no/such/file", "cannot read --config-file /no/such/file"],
])("%s is refused", (args, message) => {
  expect(() => readFlags(words(args), {})).toThrow(message);
});

test.each([
  ["name: [", "cannot read --config-file"],
  ["feature-gates: Nope=true", 'unknown gate "Nope"'],
  ["auth-token: jwt,priv-key=/k", "sign-method"],
  ["- a", "must have keys with values"],
  ["max-txn-ops: many", /max-txn-ops in .* must be an integer/],
])("the file %j is refused", async (yaml, message) => {
  await expect(readFile(yaml)).rejects.toThrow(message);
});

test("discovery is refused only for a member without data", async () => {
  for (const settings of [
    readFlags(["--discovery=https://d.example/x"], {}),
    readFlags([], { ETCD_DISCOVERY: "https://d.example/x" }),
    readFlags([], { ETCD_DISCOVERY_TOKEN: "t" }),
    await readFile("discovery: https://d.example/x"),
    await readFile("discovery-config: { endpoints: [a] }"),
  ])
    expect(settings.errorIfFirstStart).toContain("is not supported: list the members in --initial-cluster");
  expect(readFlags(["--discovery="], { ETCD_DISCOVERY_TOKEN: "" }).errorIfFirstStart).toBeNull();
});
