import { expect, test } from "bun:test";
import { apiOptionsFromFlags } from "../../../src/cli/etcd/client-limits.ts";
import { readFlags } from "../../../src/cli/etcd/flags.ts";
import { memberCreationMethodFromEtcdFlags } from "../../../src/cli/etcd/initial-cluster.ts";
import { openLogOutputs } from "../../../src/cli/etcd/log-outputs.ts";
import { raftTimingFromFlags } from "../../../src/cli/etcd/timing.ts";

test("without flags, a member has the name and the ports of etcd", () => {
  expect(readFlags([], {}).flags).toMatchObject({
    name: "default",
    "listen-client-urls": [{ host: "localhost", port: 2379, isTls: false }],
    "listen-peer-urls": [{ host: "localhost", port: 2380, isTls: false }],
    insecure: false,
  });
});

test("flags have one dash or two, and win over variables", () => {
  const args = [
    "-name",
    "a",
    "--auto-tls",
    "-peer-auto-tls=false",
    "--experimental-watch-progress-notify-interval=1m0.5s",
  ];
  const variables = {
    ETCD_NAME: "b",
    ETCD_DATA_DIR: "/d",
    ETCD_INSECURE: "1",
    ETCD_VERSION: "3.5.1",
    ETCD_IMAGE: "x",
  };
  expect(readFlags(args, variables).flags).toMatchObject({
    name: "a",
    "data-dir": "/d",
    "auto-tls": true,
    "peer-auto-tls": false,
    "watch-progress-notify-interval": 60_500,
    insecure: true,
    version: false,
  });
});

test("flags that only tune etcd are reported as ignored", () => {
  const { ignoredFlagsByReason } = readFlags(["--enable-v2", "--backend-batch-limit", "1"], {
    ETCD_AUTH_TOKEN: "simple",
  });
  expect([...ignoredFlagsByReason.values()]).toEqual([["enable-v2"], ["backend-batch-limit"]]);
});

test.each([
  [["--proxy=on"], {}, "--proxy is not supported"],
  [[], { ETCD_PROXY: "on" }, "ETCD_PROXY is not supported"],
  [[], { ETCD_CORS: "example.com" }, "ETCD_CORS must be"],
  [[], { ETCD_TLS_MIN_VERSION: "false" }, "ETCD_TLS_MIN_VERSION must be"],
  [["--max-unheard-of", "1"], {}, "--max-unheard-of is not supported"],
  [["--socket-reuse-all"], {}, "--socket-reuse-all is not supported"],
  [["--name"], {}, "needs a value"],
  [["--auto-tls", "true"], {}, "unexpected argument"],
  [["--insecure=no"], {}, "must be true or false"],
  [["--listen-client-urls=localhost:1"], {}, "must be URLs"],
  [["--watch-progress-notify-interval=5"], {}, "must be a duration"],
])("%j with the variables %j is refused", (args, variables, message) => {
  expect(() => readFlags(args, variables)).toThrow(message);
});

test.each([
  [[], [50, 100, 1000, 2000]],
  [["--election-timeout=200"], [50, 100, 200, 400]],
  [["--election-timeout=1"], [50, 100, 200, 400]],
  [
    ["--heartbeat-interval=10", "--election-timeout=100"],
    [5, 10, 100, 200],
  ],
  [
    ["--heartbeat-interval=500", "--election-timeout=2500"],
    [50, 500, 2500, 5000],
  ],
  [["--heartbeat-interval=101"], [33, 99, 1023, 2046]],
])("the flags %j give the tick, heartbeat and election timeouts %j", (args, times) => {
  expect(Object.values(raftTimingFromFlags(readFlags(args, {}).flags))).toEqual(times);
});

test.each([
  ["auth-token", "jwt,priv-key=/k", "sign-method"],
  ["auth-token-ttl", "5m", "an integer"],
  ["auto-compaction-mode", "hourly", "one of periodic"],
  ["auto-compaction-retention", "1d", "a number of hours"],
  ["bcrypt-cost", "-1", "an integer"],
  ["corrupt-check-time", "5", "a duration"],
  ["enable-grpc-gateway", "yes", "true or false"],
  ["feature-gates", "Nope=true", 'unknown gate "Nope"'],
  ["feature-gates", "LeaseCheckpoint", "needs LeaseCheckpoint=true"],
  ["heartbeat-interval", "0", "an integer"],
  ["log-format", "text", "one of json"],
  ["log-outputs", ",", "names"],
  ["max-learners", "-1", "an integer"],
  ["max-txn-ops", "1e3", "an integer"],
  ["quota-backend-bytes", "8GB", "a number of bytes"],
])("--%s=%s is refused as in etcd, also in a variable", (name, text, reason) => {
  const variable = `ETCD_${name.toUpperCase().replaceAll("-", "_")}`;
  expect(() => readFlags([`--${name}=${text}`], {})).toThrow(reason);
  expect(() => readFlags([], { [variable]: text })).toThrow(reason);
});

test("a missing JWT key or log directory is refused", async () => {
  const args = ["--auth-token=jwt,sign-method=RS256,priv-key=/no/such/key", "--log-outputs=/no/such/log"];
  const { flags } = readFlags(args, {});
  await expect(apiOptionsFromFlags(flags)).rejects.toThrow("/no/such/key");
  expect(() => openLogOutputs(flags)).toThrow("/no/such/log");
});

test("an empty variable means the default", () => {
  expect(readFlags([], { ETCD_QUOTA_BACKEND_BYTES: "", ETCD_PROXY: "" })).toEqual(readFlags([], {}));
});

test("--log-output of 3.4 counts unless --log-outputs is given", () => {
  const outputs = [[], ["--log-outputs=stderr"]].map(
    (more) => openLogOutputs(readFlags(["--log-output", "stdout", ...more], {}).flags).fileDescriptors,
  );
  expect(outputs).toEqual([[1], [2]]);
});

function locate(listed: string, advertised: string): Promise<unknown> {
  const args = [
    "--name=a",
    `--initial-cluster=a=http://${listed}`,
    `--initial-advertise-peer-urls=http://${advertised}`,
  ];
  return memberCreationMethodFromEtcdFlags(readFlags(args, {}).flags, new AbortController().signal);
}

test("a host name in --initial-cluster stands for its address", async () => {
  expect(await locate("localhost:1", "127.0.0.1:1")).toMatchObject({
    members: [{ address: "localhost:1" }],
  });
  expect(await locate("127.0.0.1:1", "localhost:1")).toMatchObject({ id: 0 });
  await expect(locate("localhost:1", "127.0.0.1:2")).rejects.toThrow("has other URLs for a");
  await expect(locate("localhost:1", "127.0.0.2:1")).rejects.toThrow("has other URLs for a");
});
