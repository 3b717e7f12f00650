import { expect, test } from "bun:test";
import { readFlags } from "../../src/cli/etcd/flags.ts";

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
  const { ignored } = readFlags(["--enable-v2", "--quota-backend-bytes", "1"], { ETCD_AUTH_TOKEN: "simple" });
  expect(ignored).toEqual(["auth-token", "enable-v2", "quota-backend-bytes"]);
});

test.each([
  [["--force-new-cluster"], {}, "--force-new-cluster is not supported"],
  [[], { ETCD_PEER_CERT_ALLOWED_CN: "a" }, "ETCD_PEER_CERT_ALLOWED_CN is not supported"],
  [["--name"], {}, "needs a value"],
  [["--auto-tls", "true"], {}, "unexpected argument"],
  [["--insecure=no"], {}, "must be true or false"],
  [["--listen-client-urls=localhost:1"], {}, "must be URLs"],
  [["--watch-progress-notify-interval=5"], {}, "must be a duration"],
])("%j with the variables %j is refused", (args, variables, message) => {
  expect(() => readFlags(args, variables)).toThrow(message);
});
