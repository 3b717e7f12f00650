/** Users, roles and rights. With ETCD=host:port of a new etcd, the tests judge it instead of RaftKV. */
import { describe, expect } from "bun:test";
import { PRIVILEGE_CLASS_BY_PATH, REQUIRED_PRIVILEGES } from "../../../src/auth/call-rights.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";
import { bytes, failure, prefix, type CallSettings, type EtcdApi, type Response } from "./etcd-api.ts";
import { EtcdTarget, IS_ETCD, onlyRaftKv } from "./etcd-target.ts";

interface Login extends CallSettings {
  readonly metadata: Readonly<Record<string, string>>;
}

let cluster: EtcdTarget;
let client: EtcdApi;

beforeLongTests(async () => {
  cluster = await EtcdTarget.start();
  client = await cluster.follower();
});

afterLongTests(() => cluster.close());

/** Resolves to what went wrong; "": nothing. */
async function outcome(method: string, request: object, settings: CallSettings = {}): Promise<string> {
  try {
    await client.call(method, request, settings);
    return "";
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

async function call(name: string, request: object, settings: CallSettings = {}): Promise<void> {
  await client.call(`Auth/${name}`, request, settings);
}

async function addUser(name: string, ...roles: readonly string[]): Promise<void> {
  await call("UserAdd", { name, password: `${name}'s` });
  for (const role of roles) await call("UserGrantRole", { user: name, role });
}

async function addRole(name: string, ...permissions: readonly (readonly [string, string])[]): Promise<void> {
  await call("RoleAdd", { name });
  for (const [permType, keys] of permissions) {
    await call("RoleGrantPermission", { name, perm: { permType, ...prefix(keys) } });
  }
}

/** Logs in. Resolves to what the calls of the user need. */
async function as(name: string, password = `${name}'s`): Promise<Login> {
  const { token } = await client.call("Auth/Authenticate", { name, password });
  return { metadata: { token } };
}

async function hashed(password: string): Promise<string> {
  return btoa(await Bun.password.hash(password, { algorithm: "bcrypt", cost: 4 }));
}

const permission = { permType: "READ", key: bytes("a") };

function nested(transaction: object): object {
  return { success: [{ request_txn: transaction }] };
}

longTest("changes are refused with the texts of etcd", async () => {
  await addUser("u0");
  await addRole("r0");
  const refusals: readonly (readonly [why: string, method: string, request: object])[] = [
    ["9 root user does not exist", "AuthEnable", {}],
    ["9 authentication is not enabled", "Authenticate", { name: "u0", password: "u0's" }],
    ["3 user name is empty", "UserAdd", { name: "", password: "x" }],
    ["9 user name already exists", "UserAdd", { name: "u0", password: "x" }],
    ["9 user name not found", "UserGet", { name: "none" }],
    ["9 user name not found", "UserDelete", { name: "none" }],
    ["9 user name not found", "UserDelete", { name: "" }],
    ["9 user name not found", "UserChangePassword", { name: "none", password: "x" }],
    ["9 user name not found", "UserGrantRole", { user: "none", role: "r0" }],
    ["9 role name not found", "UserGrantRole", { user: "u0", role: "none" }],
    ["9 user name not found", "UserRevokeRole", { name: "none", role: "r0" }],
    ["9 role is not granted to the user", "UserRevokeRole", { name: "u0", role: "r0" }],
    ["3 role name is empty", "RoleAdd", { name: "" }],
    ["9 role name already exists", "RoleAdd", { name: "r0" }],
    ["9 role name not found", "RoleGet", { role: "none" }],
    ["9 role name not found", "RoleDelete", { role: "none" }],
    ["9 role name not found", "RoleGrantPermission", { name: "none", perm: permission }],
    ["3 invalid auth management", "RoleGrantPermission", { name: "r0", perm: { permType: "READ" } }],
    [
      "3 invalid auth management",
      "RoleGrantPermission",
      { name: "r0", perm: { ...permission, range_end: bytes("a") } },
    ],
    ["9 role name not found", "RoleRevokePermission", { role: "none", key: bytes("a") }],
    ["9 permission is not granted to the role", "RoleRevokePermission", { role: "r0", key: bytes("a") }],
  ];
  for (const [why, method, request] of refusals) {
    const expected = why.replace(" ", " etcdserver: ");
    expect([method, request, await outcome(`Auth/${method}`, request)]).toEqual([method, request, expected]);
  }
  await call("UserDelete", { name: "u0" });
  await call("RoleDelete", { role: "r0" });
});

longTest("users, roles and permissions are listed in order", async () => {
  await addRole("z", ["WRITE", "b"], ["READ", "a"]);
  await call("RoleGrantPermission", { name: "z", perm: { permType: "READWRITE", key: bytes("a") } });
  const everything = { key: bytes("\0"), range_end: bytes("\0") };
  await call("RoleGrantPermission", { name: "z", perm: { permType: "READ", ...everything } });
  await addRole("y\u00f6");
  await addUser("ö", "z", "y\u00f6");
  await addUser("a");
  const { perm } = await client.call("Auth/RoleGet", { role: "z" });
  const permissions = perm.map(({ permType, key, range_end: end }) => {
    return `${permType} ${JSON.stringify([key, end].map(String))}`;
  });
  expect(permissions.toSorted()).toEqual([
    'READ ["\\u0000","\\u0000"]',
    'READ ["a","b"]',
    'READWRITE ["a",""]',
    'WRITE ["b","c"]',
  ]);
  expect((await client.call("Auth/RoleList")).roles).toEqual(["y\u00f6", "z"]);
  expect((await client.call("Auth/UserList")).users).toEqual(["a", "ö"]);
  expect((await client.call("Auth/UserGet", { name: "ö" })).roles).toEqual(["y\u00f6", "z"]);
  await call("RoleDelete", { role: "z" });
  expect((await client.call("Auth/UserGet", { name: "ö" })).roles).toEqual(["y\u00f6"]);
  const { authRevision } = await client.call("Auth/AuthStatus");
  await call("RoleDelete", { role: "y\u00f6" });
  for (const name of ["a", "ö"]) await call("UserDelete", { name });
  const status = await client.call("Auth/AuthStatus");
  expect([status.enabled, Number(status.authRevision) - Number(authRevision)]).toEqual([false, 3]);
});

const range = (key: string): object => ({ request_range: { key: bytes(key) } });
const put = (key: string, more = {}): object => ({ request_put: { key: bytes(key), ...more } });
const remove = (key: string): object => ({ request_delete_range: { key: bytes(key) } });
const compare = (key: string): object => ({ compare: [{ key: bytes(key) }] });

function read(login: Login): Promise<string> {
  return outcome("KV/Range", { key: bytes("r/a") }, login);
}

/** Resolves to the new TTL of the lease, or to why it was not renewed. */
async function renewal(lease: string, { metadata }: Login): Promise<string> {
  const stream = client.stream<{ readonly TTL: string }>("Lease/LeaseKeepAlive", metadata);
  stream.send({ ID: lease });
  const answer = await stream.next().catch((error: Error) => ({ TTL: error.message }));
  stream.cancel();
  return answer.TTL;
}

/** Resolves to the first response of a watch. */
async function watched(key: string, { metadata }: Login): Promise<string> {
  const watch = client.watch(metadata);
  watch.ask(key);
  const response = await watch.next();
  watch.cancel();
  return response;
}

describe("while authentication is enabled", () => {
  const anonymous: Login = { metadata: {} };
  const stranger: Login = { metadata: { token: "x" } };
  let root: Login;
  let ann: Login;

  beforeLongTests(async () => {
    await addRole("reader", ["READ", "r/"], ["READ", "both/"]);
    await addRole("writer", ["WRITE", "w/"], ["WRITE", "both/"], ["READWRITE", "lock/"]);
    await addUser("ann", "reader", "writer");
    await addUser("bob");
    await addUser("root");
    expect(await outcome("Auth/AuthEnable", {})).toBe("9 etcdserver: root user does not have root role");
    await call("UserGrantRole", { user: "root", role: "root" });
    await call("AuthEnable", {});
    [root, ann] = [await as("root"), await as("ann")];
  });

  afterLongTests(() => call("AuthDisable", {}, root));

  const manage = (name: string, request: object): Promise<void> => call(name, request, root);

  longTest("a password can be given as a bcrypt hash", async () => {
    await manage("UserAdd", { name: "hashed", hashedPassword: await hashed("first") });
    // etcd ignores the field in UserAdd, and takes anything as a hash.
    if (!IS_ETCD) {
      await as("hashed", "first");
      for (const hashedPassword of ["first", btoa(atob(await hashed("x")).replace("$04$", "$31$"))]) {
        expect(await outcome("Auth/UserChangePassword", { name: "hashed", hashedPassword }, root)).toMatch(
          /^3 .*must be a bcrypt hash/,
        );
      }
    }
    await manage("UserChangePassword", { name: "hashed", hashedPassword: await hashed("second") });
    expect((await as("hashed", "second")).metadata["token"]).not.toBe("");
    await manage("UserDelete", { name: "hashed" });
  });

  /** Resolves to a lease of root with these keys. */
  async function leaseWith(...keys: readonly string[]): Promise<string> {
    const { ID: lease } = await client.call("Lease/LeaseGrant", { TTL: 600 }, root);
    for (const key of keys) await client.call("KV/Put", { key: bytes(key), lease }, root);
    return lease;
  }

  /** Makes each call as a user with some rights, without a token, and with a wrong one. `allowed`: whether the user may make it. */
  async function check(
    calls: readonly (readonly [allowed: boolean, method: string, request: object])[],
  ): Promise<void> {
    for (const [allowed, method, request] of calls) {
      const outcomes = [];
      for (const login of [ann, anonymous, stranger]) outcomes.push(await outcome(method, request, login));
      const codes = /^(?:Lock|Election)/.test(method) ? [2, 2, 2] : [7, 3, 16];
      const expected = [
        allowed ? "" : `${codes[0]} etcdserver: permission denied`,
        `${codes[1]} etcdserver: user name is empty`,
        `${codes[2]} etcdserver: invalid auth token`,
      ];
      expect([method, JSON.stringify(request), ...outcomes]).toEqual([
        method,
        JSON.stringify(request),
        ...expected,
      ]);
    }
  }

  longTest("a transaction needs a login only if it names a key", async () => {
    for (const request of [{}, nested({})]) {
      expect(await outcome("KV/Txn", request, anonymous)).toBe("");
      expect(await outcome("KV/Txn", request, stranger)).toBe("16 etcdserver: invalid auth token");
    }
    const key = bytes("other/a");
    await check([
      [false, "KV/Txn", nested({ compare: [{ key }] })],
      [false, "KV/Txn", nested({ failure: [{ request_range: { key } }] })],
      [false, "KV/Txn", nested({ success: [{ request_put: { key } }] })],
    ]);
  });

  longTest("a user needs a right to every key that a call reads or writes", async () => {
    await check([
      [true, "KV/Range", prefix("r/")],
      [true, "KV/Range", { key: bytes("r/a") }],
      [false, "KV/Range", { key: bytes("r/a"), range_end: bytes("r1") }],
      [false, "KV/Range", { key: bytes("\0"), range_end: bytes("\0") }],
      [false, "KV/Range", { key: bytes("w/a") }],
      [false, "KV/Range", { key: bytes("w/a"), serializable: true }],
      [false, "KV/Range", { key: bytes("w/a"), count_only: true }],
      [true, "KV/Put", { key: bytes("w/a") }],
      [false, "KV/Put", { key: bytes("r/a") }],
      [false, "KV/Put", { key: bytes("w/a"), prev_kv: true }],
      [true, "KV/Put", { key: bytes("both/a"), prev_kv: true }],
      [true, "KV/DeleteRange", prefix("w/c")],
      [false, "KV/DeleteRange", { ...prefix("w/c"), prev_kv: true }],
      [false, "KV/DeleteRange", prefix("r/")],
      [true, "KV/Txn", compare("r/a")],
      [false, "KV/Txn", compare("w/a")],
      [true, "KV/Txn", { success: [range("r/a"), put("w/a"), remove("w/c")] }],
      [false, "KV/Txn", { failure: [range("w/a")] }],
      [false, "KV/Txn", { failure: [put("r/a")] }],
      [false, "KV/Txn", { failure: [remove("r/a")] }],
      [false, "KV/Txn", { success: [{ request_txn: { failure: [put("r/a")] } }] }],
      [false, "KV/Txn", { success: [{ request_txn: compare("w/a") }] }],
      [false, "KV/Txn", { success: [put("w/c", { prev_kv: true })] }],
      [false, "KV/Compact", { revision: 2 }],
    ]);
  });

  longTest("a user needs rights to the keys of a lease", async () => {
    const mixed = await leaseWith("other/a", "w/a");
    const [readable, writable] = [await leaseWith("r/b"), await leaseWith("w/b")];
    await check([
      [true, "Lease/LeaseGrant", { TTL: 60 }],
      [false, "KV/Put", { key: bytes("w/c"), lease: mixed }],
      [true, "KV/Put", { key: bytes("w/c"), lease: writable }],
      [false, "KV/Txn", { success: [{ request_put: { key: bytes("w/c"), lease: mixed } }] }],
      [false, "Lease/LeaseRevoke", { ID: mixed }],
      [false, "Lease/LeaseRevoke", { ID: readable }],
      [true, "Lease/LeaseTimeToLive", { ID: mixed }],
      [false, "Lease/LeaseTimeToLive", { ID: mixed, keys: true }],
      [true, "Lease/LeaseTimeToLive", { ID: readable, keys: true }],
      [false, "Lease/LeaseLeases", {}],
    ]);
    const tooLong = { TTL: 9_000_000_001 };
    expect(await outcome("Lease/LeaseGrant", tooLong, ann)).toBe("11 etcdserver: too large lease TTL");
    expect(await outcome("Lease/LeaseGrant", tooLong, stranger)).toBe("16 etcdserver: invalid auth token");
    expect(await renewal(writable, ann)).toBe("600");
    expect(await renewal("7777", ann)).toBe("0");
    for (const lease of [mixed, readable]) {
      expect(await renewal(lease, ann)).toBe("7 etcdserver: permission denied");
      expect(await renewal(lease, anonymous)).toBe("3 etcdserver: user name is empty");
      expect(await renewal(lease, stranger)).toBe("16 etcdserver: invalid auth token");
    }
    expect(await outcome("Lease/LeaseRevoke", { ID: writable }, ann)).toBe("");
  });

  longTest("a stream of JSON that is refused at once has a status, and a line with the error", async () => {
    const url = `http://${cluster.addressOf(0)}/v3/lease/keepalive`;
    const body = JSON.stringify({ ID: await leaseWith("other/b") });
    const response = await fetch(url, { method: "POST", body, keepalive: false });
    const error = { code: 3, message: "etcdserver: user name is empty" };
    expect([response.status, await response.json()]).toEqual([400, { error }]);
  });

  longTest("locks and elections need a right to their keys", async () => {
    const [a, b] = [await leaseWith(), await leaseWith()];
    await check([
      [true, "Lock/Lock", { name: bytes("lock/a"), lease: a }],
      [false, "Lock/Lock", { name: bytes("w/a"), lease: a }],
      [false, "Lock/Lock", { name: bytes("r/a"), lease: a }],
      [true, "Lock/Unlock", { key: bytes("lock/a/1") }],
      [false, "Lock/Unlock", { key: bytes("r/a/1") }],
      [true, "Election/Campaign", { name: bytes("lock/b"), value: bytes("x"), lease: b }],
      [false, "Election/Campaign", { name: bytes("r/b"), value: bytes("x"), lease: b }],
      [true, "Election/Leader", { name: bytes("lock/b") }],
      [false, "Election/Leader", { name: bytes("w/b") }],
    ]);
  });

  longTest("users can ask for the state of the cluster, and for their own roles", async () => {
    await check([
      [true, "Cluster/MemberList", {}],
      [true, "Cluster/MemberList", { linearizable: true }],
      [true, "Maintenance/Status", {}],
      [true, "Maintenance/Alarm", {}],
      [true, "Auth/UserGet", { name: "ann" }],
      [false, "Auth/UserGet", { name: "bob" }],
      [false, "Auth/UserGet", { name: "none" }],
      [true, "Auth/RoleGet", { role: "reader" }],
      [false, "Auth/RoleGet", { role: "root" }],
      [false, "Auth/UserList", {}],
      [false, "Auth/RoleList", {}],
    ]);
    expect(await outcome("Auth/AuthStatus", {})).toBe("");
  });

  longTest("only root changes users and roles", async () => {
    await check([
      [false, "Auth/AuthEnable", {}],
      [false, "Auth/AuthDisable", {}],
      [false, "Auth/UserAdd", { name: "x", password: "x" }],
      [false, "Auth/UserDelete", { name: "ann" }],
      [false, "Auth/UserChangePassword", { name: "ann", password: "x" }],
      [false, "Auth/UserGrantRole", { user: "ann", role: "root" }],
      [false, "Auth/UserRevokeRole", { name: "ann", role: "reader" }],
      [false, "Auth/RoleAdd", { name: "x" }],
      [false, "Auth/RoleDelete", { role: "reader" }],
      [false, "Auth/RoleGrantPermission", { name: "reader", perm: permission }],
      [false, "Auth/RoleRevokePermission", { role: "reader", key: bytes("a") }],
    ]);
  });

  longTest("root cannot lose its rights", async () => {
    expect(await outcome("Auth/AuthEnable", {}, root)).toBe("");
    for (const [method, request] of [
      ["UserDelete", { name: "root" }],
      ["UserRevokeRole", { name: "root", role: "root" }],
      ["RoleDelete", { role: "root" }],
    ] as const) {
      expect(await outcome(`Auth/${method}`, request, root)).toBe("3 etcdserver: invalid auth management");
    }
  });

  longTest("a wrong password is refused like a missing user", async () => {
    for (const request of [
      { name: "ann", password: "x" },
      { name: "none", password: "x" },
      { name: "root" },
    ]) {
      expect(await outcome("Auth/Authenticate", request)).toBe(
        "3 etcdserver: authentication failed, invalid user ID or password",
      );
    }
  });

  longTest("a new password ends the tokens of its user, and a change of roles does not", async () => {
    await manage("UserAdd", { name: "cy", password: "1" });
    await manage("UserGrantRole", { user: "cy", role: "reader" });
    const before = await as("cy", "1");
    await manage("UserRevokeRole", { name: "cy", role: "reader" });
    expect(await read(before)).toBe("7 etcdserver: permission denied");
    await manage("UserGrantRole", { user: "cy", role: "reader" });
    expect(await read(before)).toBe("");
    await manage("UserChangePassword", { name: "cy", password: "2" });
    expect(await read(before)).toBe("16 etcdserver: invalid auth token");
    expect(await outcome("Auth/AuthStatus", {}, before)).toBe("16 etcdserver: invalid auth token");
    const after = await as("cy", "2");
    expect(await read(after)).toBe("");
    expect(await read({ metadata: { authorization: `Bearer ${after.metadata["token"]}` } })).toBe("");
    await manage("UserDelete", { name: "cy" });
    expect(await read(after)).toBe("16 etcdserver: invalid auth token");
  });

  longTest("a watch that is not permitted is created and cancelled, with the reason", async () => {
    const refused = "-1 created canceled (rpc error: code =";
    expect(await watched("r/a", ann)).toBe("0 created");
    expect(await watched("w/a", ann)).toBe(
      `${refused} PermissionDenied desc = etcdserver: permission denied)`,
    );
    expect(await watched("r/a", anonymous)).toBe(
      `${refused} InvalidArgument desc = etcdserver: user name is empty)`,
    );
    expect(await watched("r/a", stranger)).toBe(
      `${refused} Unauthenticated desc = etcdserver: invalid auth token)`,
    );
  });

  onlyRaftKv.describe("unlike in etcd", () => {
    const reader = { name: "dan", role: "dan" };

    beforeLongTests(async () => {
      await manage("RoleAdd", { name: "dan" });
      await manage("RoleGrantPermission", {
        name: "dan",
        perm: { permType: "READWRITE", ...prefix("dan/") },
      });
      await manage("UserAdd", { name: "dan", password: "dan's" });
    });

    longTest("a revoked right helps no call that begins later, at any server", async () => {
      const dan = await as("dan");
      const servers = [0, 1, 2].map((id) => cluster.client(id));
      const key = bytes("dan/a");
      const attempts = (): Promise<readonly string[]> =>
        Promise.all(
          servers.flatMap((server) => [
            failure(server.call("KV/Range", { key }, dan)),
            failure(server.call("KV/Put", { key }, dan)),
          ]),
        );
      for (let round = 0; round < 20; round += 1) {
        await manage("UserGrantRole", { user: "dan", role: "dan" });
        expect(new Set(await attempts())).toEqual(new Set(["it succeeded"]));
        await manage("UserRevokeRole", reader);
        expect(new Set(await attempts())).toEqual(new Set(["7 etcdserver: permission denied"]));
      }
    });

    longTest("a watch ends when its user loses the right to its keys", async () => {
      await manage("UserGrantRole", { user: "dan", role: "dan" });
      const { metadata } = await as("dan");
      const watch = client.watch(metadata);
      await watch.create("dan/a");
      const observation = client.stream<Response>("Election/Observe", metadata);
      observation.send({ name: bytes("dan/b") });
      const { leader } = await client.call("Election/Campaign", { name: bytes("dan/b") }, root);
      expect((await observation.next()).kv.key).toEqual(leader.key);
      await manage("RoleAdd", { name: "another" });
      await manage("UserRevokeRole", reader);
      await client.call("KV/Put", { key: bytes("dan/a") }, root);
      expect(await watch.next()).toBe(
        "0 canceled (rpc error: code = PermissionDenied desc = etcdserver: permission denied)",
      );
      watch.cancel();
      expect(await failure(observation.next())).toBe("7 etcdserver: permission denied");
    });

    longTest("no call of etcd's services forgets to check its caller", async () => {
      const forgotten: string[] = [];
      for (const [path, kind] of PRIVILEGE_CLASS_BY_PATH) {
        const [, packageName = "", service = "", method = ""] = /^\/(.*)\.(\w+)\/(\w+)$/.exec(path) ?? [];
        if (
          !/^(?:etcdserverpb|v3\w+pb)$/.test(packageName) ||
          REQUIRED_PRIVILEGES[kind].authenticated === "anybody"
        )
          continue;
        const stream = client.stream<object>(`${service}/${method}`);
        const key = bytes("k");
        stream.send({
          key,
          name: key,
          compare: [{ key }],
          create_request: { key },
          leader: { key, name: key },
        });
        stream.end();
        const answer = await stream.next().then(JSON.stringify, String);
        stream.cancel();
        if (!answer.includes("user name is empty")) forgotten.push(`${path}: ${answer}`);
      }
      expect(forgotten).toEqual([]);
    });
  });
});
