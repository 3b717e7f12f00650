import { expect, test } from "bun:test";
import { readFlags } from "../../src/cli/etcd/flags.ts";
import { timingOf } from "../../src/cli/etcd/timing.ts";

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
  const { ignored } = readFlags(["--enable-v2", "--backend-batch-limit", "1"], { ETCD_AUTH_TOKEN: "simple" });
  expect([...ignored.values()]).toEqual([["enable-v2"], ["backend-batch-limit"]]);
});

test.each([
  [["--proxy=on"], {}, "--proxy is not supported"],
  [[], { ETCD_DISCOVERY_SRV: "a" }, "ETCD_DISCOVERY_SRV is not supported"],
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
  expect(Object.values(timingOf(readFlags(args, {}).flags))).toEqual(times);
});
