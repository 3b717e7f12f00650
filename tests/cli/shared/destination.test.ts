import { expect, spyOn, test } from "bun:test";
import { join } from "node:path";
import type { RawCommandLineOptions } from "../../../src/cli/shared/command.ts";
import {
  resolveConnectionTarget,
  type ClusterVariables,
  type ConnectionTarget,
} from "../../../src/cli/shared/connection/destination.ts";
import * as terminal from "../../../src/cli/shared/terminal.ts";
import { temporaryDirectory } from "../temporary-directory.ts";

const SHELL = { ENDPOINTS: "https://a:1,https://b:1", CACERT: "ca", CERT: "c", KEY: "k", USER: "u:p:q" };
const NO_CREDENTIALS = { tlsFiles: null, loginOptions: null };

async function resolved(
  given: RawCommandLineOptions,
  variables: RawCommandLineOptions = SHELL,
  files: Readonly<Record<string, string>> = {},
  uses: ClusterVariables = "all",
): Promise<ConnectionTarget & { remark: string }> {
  using remark = spyOn(terminal, "printNotice").mockResolvedValue();
  await using directory = await temporaryDirectory();
  for (const [name, text] of Object.entries(files)) await Bun.write(join(directory.path, name), text);
  using cleanup = new DisposableStack();
  cleanup.adopt(process.cwd(), (before) => process.chdir(before));
  process.chdir(directory.path);
  for (const [short, text] of Object.entries(variables)) {
    const name = short.startsWith("RAFTKV_") ? short : `ETCDCTL_${short}`;
    process.env[name] = text;
    cleanup.defer(() => void delete process.env[name]);
  }
  return {
    ...(await resolveConnectionTarget({ given, httpsOption: null }, uses)),
    remark: remark.mock.calls.join(),
  };
}

test.each<[RawCommandLineOptions, object]>([
  [
    { endpoints: "b:1" },
    {
      tlsFiles: { ca: "ca", cert: "c", key: "k" },
      loginOptions: { userName: "u", variablePassword: "p:q" },
      remark: "",
    },
  ],
  [
    { endpoints: "b:1", cacert: "own", user: "v" },
    { tlsFiles: { ca: "own" }, loginOptions: { userName: "v", variablePassword: undefined } },
  ],
  [{ endpoints: "a:1,c:1" }, { ...NO_CREDENTIALS, remark: expect.stringContaining("c:1 is not in") }],
  [{ address: "a:1" }, { ...NO_CREDENTIALS, remark: "" }],
])("in a shell for etcdctl, %j gets only the credentials that are meant for it", async (given, expected) => {
  expect(await resolved(given)).toMatchObject(expected);
});

test("as in etcdctl, an http:// endpoint gets no TLS, and a separate password leaves the name whole", async () => {
  expect(
    await resolved({ endpoints: "http://a:1" }, { CACERT: "ca", USER: "a:b", PASSWORD: "p" }),
  ).toMatchObject({ tlsFiles: null, loginOptions: { userName: "a:b", variablePassword: "p" } });
});

test.each<[RawCommandLineOptions, string]>([
  [{ address: "a:1", endpoints: "a:1" }, "exclude each other"],
  [{ tls: "d", cacert: "ca" }, "--tls and --cacert exclude"],
  [{ key: "k" }, "--cert and --key belong together"],
])("%j is refused", async (given, message) => {
  await expect(resolved(given, {})).rejects.toThrow(message);
});

const CONFIG = { "config.ini": "[FrontEnd]\nport = 8002" };
const STATE = {
  "raft_state/server_7.json": JSON.stringify({ identity: { members: [{ id: 7, address: "db7:9001" }] } }),
};

test.each<[RawCommandLineOptions, RawCommandLineOptions, Record<string, string>, string]>([
  [{ address: "flag:1" }, { RAFTKV_ADDRESS: "own:1", ENDPOINTS: "etcd:1" }, CONFIG, "flag:1"],
  [{ endpoints: "flag:1" }, { RAFTKV_ADDRESS: "own:1", ENDPOINTS: "etcd:1" }, CONFIG, "flag:1"],
  [{}, { RAFTKV_ADDRESS: "http://own:1,own:2", ENDPOINTS: "etcd:1" }, CONFIG, "own:1,own:2"],
  [{}, { RAFTKV_ADDRESS: "", ENDPOINTS: "etcd:1" }, {}, "etcd:1"],
  [{ tls: "d", secret: "s" }, { RAFTKV_PASSWORD: "p", ENDPOINTS: "etcd:1" }, {}, "etcd:1"],
  [{}, { ENDPOINTS: "etcd:1" }, { "config.ini": "[database]\nport = 5432" }, "etcd:1"],
  [{}, { ENDPOINTS: "http://localhost:8002" }, CONFIG, "localhost:8002"],
  [{}, { ENDPOINTS: "[::1]:9002" }, CONFIG, "[::1]:9002"],
  [{}, { ENDPOINTS: "db7:9001,db8:9001" }, STATE, "db7:9001,db8:9001"],
  [{}, { USER: "u:p" }, {}, "127.0.0.1:2379"],
  [{}, {}, CONFIG, "127.0.0.1:8002"],
  [{}, {}, {}, "127.0.0.1:8001"],
])("flags %j, variables %j and files %j name %s", async (given, variables, files, expected) => {
  expect((await resolved(given, variables, files)).addresses.join()).toBe(expected);
});

test.each<[RawCommandLineOptions, Record<string, string>, RegExp]>([
  [SHELL, CONFIG, /ETCDCTL_ENDPOINTS .* a:1, b:1, but config.ini .* 127.0.0.1:8002/],
  [SHELL, STATE, /ETCDCTL_ENDPOINTS .* a:1, b:1, but raft_state .* 127.0.0.1:8001/],
  [{ DISCOVERY_SRV: "example.com" }, {}, /ETCDCTL_DISCOVERY_SRV is not supported/],
  [{ RAFTKV_ADDRESS: "no address" }, {}, /RAFTKV_ADDRESS must be/],
  [{ RAFTKV_ADDRESS: "https://own:1" }, {}, /RAFTKV_ADDRESS has an https/],
])("variables %j with files %j are refused", async (variables, files, message) => {
  await expect(resolved({}, variables, files)).rejects.toThrow(message);
});

test("the credentials of etcdctl reach neither RAFTKV_ADDRESS nor the cluster of this directory", async () => {
  expect(await resolved({}, { ...SHELL, RAFTKV_ADDRESS: "own:1" })).toMatchObject(NO_CREDENTIALS);
  expect(await resolved({}, { USER: "u:p", CACERT: "ca" }, CONFIG)).toMatchObject({
    ...NO_CREDENTIALS,
    addresses: ["127.0.0.1:8002"],
  });
});

test.each<[RawCommandLineOptions, string, boolean]>([
  [{ endpoints: "localhost:2379" }, "localhost:2379", false],
  [{ endpoints: "localhost:2379", secret: "s" }, "localhost:2379", true],
  [{ endpoints: "localhost:8001" }, "localhost:2379", true],
  [{}, "localhost:8001", true],
])("with %j and ETCDCTL_ENDPOINTS=%s, the secret is used: %p", async (given, ENDPOINTS, usesSecret) => {
  expect(await resolved(given, { ENDPOINTS }, STATE)).toMatchObject({ usesSecret });
});

test.each<[RawCommandLineOptions, RawCommandLineOptions, string | undefined]>([
  [{ user: "u" }, { RAFTKV_ADDRESS: "own:1" }, "own"],
  [{ user: "u", address: "own:2" }, { RAFTKV_ADDRESS: "own:1,own:2" }, "own"],
  [{ user: "u", address: "other:1" }, {}, "own"],
  [{ user: "u", address: "other:1" }, { RAFTKV_ADDRESS: "own:1" }, undefined],
  [{}, SHELL, "p:q"],
])("with %j, %j and RAFTKV_PASSWORD, the password is %p", async (given, variables, expected) => {
  const { loginOptions } = await resolved(given, { ...variables, RAFTKV_PASSWORD: "own" });
  expect(loginOptions?.variablePassword).toBe(expected);
});

test("a command that ignores the variables of etcdctl reads RAFTKV_ADDRESS, unless it only reads files", async () => {
  const both = { ...SHELL, RAFTKV_ADDRESS: "own:1" };
  expect((await resolved({}, SHELL, CONFIG, "onlyRaftKv")).addresses).toEqual(["127.0.0.1:8002"]);
  expect((await resolved({}, both, {}, "onlyRaftKv")).addresses).toEqual(["own:1"]);
  expect((await resolved({}, both, {}, "none")).addresses).toEqual(["127.0.0.1:8001"]);
});

const OWN = { RAFTKV_TLS: "/", RAFTKV_USER: "ann", RAFTKV_PASSWORD: "pw" };
const AT = { ...OWN, RAFTKV_ADDRESS: "https://own:1,https://own:2" };

test.each<[RawCommandLineOptions, RawCommandLineOptions, ClusterVariables, string]>([
  [{}, OWN, "all", "/ca.crt ann pw"],
  [{}, AT, "all", "/ca.crt ann pw"],
  [{}, { ...AT, ...SHELL }, "all", "/ca.crt ann pw"],
  [{}, { ...OWN, ...SHELL }, "onlyRaftKv", "/ca.crt ann pw"],
  [{}, { RAFTKV_TLS: "", RAFTKV_USER: "" }, "all", "- - -"],
  [{ address: "own:2" }, AT, "all", "/ca.crt ann pw"],
  [{ endpoints: "own:2" }, { ...AT, ...SHELL }, "all", "/ca.crt ann pw"],
  [{ address: "any:1" }, OWN, "all", "/ca.crt ann pw"],
  [{ "password-file": "f" }, { RAFTKV_USER: "ann" }, "all", "- ann -"],
  // Flags win.
  [{ tls: "/flag" }, AT, "all", "/flag/ca.crt ann pw"],
  [{ cacert: "flag" }, AT, "all", "flag ann pw"],
  [{ user: "ann" }, AT, "all", "/ca.crt ann pw"],
  [{ user: "bob" }, AT, "all", "/ca.crt bob -"],
  [{ user: "bob:his" }, AT, "all", "/ca.crt bob:his -"],
  [{ secret: "s" }, AT, "all", "/ca.crt - -"],
  // Another cluster gets none of them.
  [{ address: "other:1" }, AT, "all", "- - -"],
  [{ endpoints: "own:1,other:1" }, AT, "all", "- - -"],
  [{}, { ...OWN, ENDPOINTS: "etcd:1" }, "all", "- - -"],
  [{}, { ...OWN, ...SHELL }, "all", "ca u p:q"],
  [{ user: "ann" }, { ...OWN, ENDPOINTS: "etcd:1" }, "all", "- ann -"],
  [{}, OWN, "none", "- - -"],
  [{ user: "ann" }, { RAFTKV_ADDRESS: "own:1", RAFTKV_PASSWORD: "pw" }, "none", "- ann -"],
])(
  "with %j and %j, a command that reads %s has the CA, user and password %p",
  async (given, variables, uses, expected) => {
    const { tlsFiles, loginOptions: login } = await resolved(given, variables, {}, uses);
    expect(
      [tlsFiles?.ca, login?.userName, login?.variablePassword].map((each) => each ?? "-").join(" "),
    ).toBe(expected);
  },
);

test("RAFTKV_TLS and RAFTKV_USER reach the cluster of config.ini, and a notice says when they are ignored", async () => {
  expect(await resolved({}, OWN, CONFIG)).toMatchObject({
    addresses: ["127.0.0.1:8002"],
    tlsFiles: { ca: "/ca.crt" },
    loginOptions: { userName: "ann" },
    remark: "",
  });
  expect((await resolved({ address: "other:1" }, AT)).remark).toBe(
    "ignoring RAFTKV_TLS and RAFTKV_USER, because other:1 is not in RAFTKV_ADDRESS",
  );
  expect((await resolved({ address: "other:1", tls: "d", user: "u" }, AT)).remark).toBe("");
  await expect(resolved({}, { RAFTKV_TLS: "missing" })).rejects.toThrow(
    "RAFTKV_TLS names missing, which does not exist",
  );
});

test.each([
  "[backend]\nport = 5000\n\n[frontend]\nport = 3000\ntheme = dark",
  "[backend]\nport = 5000\n[frontend]\nport = 3000",
  "[frontend]\nport = 3000\ntheme = dark",
  "[frontend]\nport = ${PORT}",
  "[frontend]\nenabled",
  "[modbus]\nbase_address = 0x10\nbase_port = 502",
])("the config.ini %j of another program does not stop a command that has its address", async (text) => {
  const files = { "config.ini": text };
  const at = { ENDPOINTS: "etcd:1" };
  for (const given of [{}, { endpoints: "etcd:1" }, { address: "etcd:1" }])
    expect((await resolved(given, at, files)).addresses).toEqual(["etcd:1"]);
  expect((await resolved({}, { RAFTKV_ADDRESS: "own:1" }, files)).addresses).toEqual(["own:1"]);
  expect((await resolved({}, { ENDPOINTS: "db7:9001" }, { ...files, ...STATE })).addresses).toEqual([
    "db7:9001",
  ]);
  expect(await resolved({}, {}, files, "none")).toMatchObject(NO_CREDENTIALS);
});
