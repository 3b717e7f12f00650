/** Rights that are as fresh as the data, at servers that are behind. */
import { expect, test } from "bun:test";
import type { AuthChange } from "../../src/engine/kv/auth/auth-change.ts";
import { singleKeyRange } from "../../src/engine/kv/key-range.ts";
import { Leases } from "../../src/engine/kv/leases.ts";
import type { Node } from "../../src/engine/node/node.ts";
import type { AuthGuard } from "../../src/auth/guard.ts";
import { servingGuard } from "./serving-guard.ts";
import { ResponseHeaderEncoder } from "../../src/api/etcd/header.ts";
import type { Routing } from "../../src/routing/writes/routing.ts";
import type { WriteCaller } from "../../src/routing/writes/pending-writes.ts";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { StoreAccess, type StoreCaller } from "../../src/api/calls/store-access.ts";
import { createUserAuthView, permissionsNeededToRead, Authorizer } from "../../src/auth/rights.ts";
import { authCommand } from "../engine/kv/auth/auth-arbitrary.ts";
import { applyAll, machineAfter } from "../engine/kv/machines.ts";
import { VirtualClock } from "../engine/node/virtual-clock.ts";
import { CallRecord } from "../../src/net/grpc/server/call-record.ts";
import { permissionsNeededForOperation } from "../../src/engine/kv/auth/required-permissions.ts";

const RANGE = singleKeyRange("k");
const WRITER: readonly AuthChange[] = [
  { kind: "addUser", user: "root", passwordHash: "h" },
  { kind: "grantRole", user: "root", role: "root" },
  { kind: "addRole", role: "writer" },
  { kind: "grantPermission", role: "writer", range: RANGE, access: "readWrite" },
  { kind: "addUser", user: "ann", passwordHash: "h" },
  { kind: "grantRole", user: "ann", role: "writer" },
  { kind: "enable", tokenKey: "k" },
];
const REVOKED: AuthChange = { kind: "revokeRole", user: "ann", role: "writer" };

const ANN = {
  connection: { remoteAddress: "10.0.0.7" },
  header: (name: string) => (name === "token" ? "t" : null),
  record: new CallRecord(),
  remainingMs: null,
} as unknown as StoreCaller;
NO_CREDENTIALS_AUTHENTICATOR.identify(ANN as never, () => "ann");

/**
 * Returns a server that has applied these changes after `WRITER`. `missing` was acknowledged by others, and it applies that when it
 * asks the leader.
 */
function serverAfter(
  applied: readonly AuthChange[],
  missing: readonly AuthChange[],
  role: "leader" | "follower",
) {
  const machine = machineAfter([...WRITER, ...applied].map(authCommand));
  const noopIndex = role === "leader" ? machine.appliedIndex + missing.length : null;
  const written: unknown[] = [];
  const node = {
    status: () => ({ role, noopIndex, currentTerm: 1 }),
    hasCaughtUpAfterRestart: true,
    placement: { ownReport: { countCall() {} } },
    awaitLinearizableRead: async () => {
      applyAll(machine, missing.map(authCommand));
      return { kind: "ready" };
    },
    followerLag: { isFarBehind: () => false },
  } as unknown as Node;
  const writes = {
    // As routing does when the leader has refused a check of old rights: see write-routing.test.ts.
    write: async (_: unknown, writer: WriteCaller) => {
      if (writer.hasPermission()) applyAll(machine, missing.map(authCommand));
      if (!writer.hasPermission()) return { kind: "denied" };
      written.push(writer.author);
      return { kind: "done", result: { kind: "applied", answer: { revision: 1, response: "" } } };
    },
  };
  const refusals: string[] = [];
  const guard = {
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
    // A token counts once this server knows that authentication is enabled.
    identityOf: () => (machine.auth.isEnabled ? { kind: "user", name: "ann" } : { kind: "anonymous" }),
    mayCallMethod: () => true,
    authorize: () => ({ kind: "user", name: "ann" }),
    reportRefusal: (_: unknown, error: Error) => {
      refusals.push(error.message);
      return error;
    },
  } as unknown as AuthGuard;
  const rights = new Authorizer(guard, node, machine, machine);
  const headers = new ResponseHeaderEncoder("c", 0, () => 1);
  const access = new StoreAccess(
    node,
    { mayHaveEvictedCall: () => false },
    { writeRouting: writes } as unknown as Routing,
    headers,
    new VirtualClock(),
    rights,
  );
  const write = (): Promise<Buffer> => access.write(ANN, { kind: "put", key: "k", value: "" });
  return {
    access,
    rights,
    refusals,
    written,
    write,
    change: (change: AuthChange) => applyAll(machine, [authCommand(change)]),
  };
}

const DENIED = "etcdserver: permission denied";

const needs = () => [{ access: "read", range: RANGE } as const];

test("a member that is behind writes nothing for a user whose right was revoked", async () => {
  const { write, written } = serverAfter([], [REVOKED], "leader");
  await expect(write()).rejects.toThrow("permission denied");
  expect(written).toEqual([]);
});

test("a member that is behind learns of a granted right before it refuses a write", async () => {
  const granted = { kind: "grantRole", user: "ann", role: "writer" } as const;
  const { write, written } = serverAfter([REVOKED], [granted], "leader");
  await write();
  expect(written.length).toBe(1);
});

test("H1: a member that learns of authentication during a write names its user", async () => {
  const { write, written } = serverAfter(
    [{ kind: "disable" }],
    [{ kind: "enable", tokenKey: "k" }],
    "leader",
  );
  await write();
  expect(written).toEqual(["10.0.0.7 ann"]);
});

test("a follower that is behind does not read for a user whose right was revoked", async () => {
  const { access } = serverAfter([], [REVOKED], "follower");
  await access.prepareSerializableRead(ANN, needs);
  await expect(access.prepareLinearizableRead(ANN, needs)).rejects.toThrow("permission denied");
});

test("a follower that has missed AuthEnable catches up before a watch with a token begins", async () => {
  const { rights } = serverAfter([{ kind: "disable" }], [{ kind: "enable", tokenKey: "k" }], "follower");
  await rights.waitForLatestPermissions({ ...ANN, header: () => null });
  expect(rights.isAuthEnabled).toBe(false);
  await rights.waitForLatestPermissions(ANN);
  expect(rights.isAuthEnabled).toBe(true);
});

test("B14: a watch with a token waits for the secrets, also if an attempt to fetch them fails", async () => {
  const { rights } = serverAfter([], [], "follower");
  let attemptsLeft = 3;
  rights.fetchMissingTokenSecrets = () => (attemptsLeft === 0 ? null : Promise.resolve(void attemptsLeft--));
  await rights.waitForLatestPermissions(ANN);
  expect(attemptsLeft).toBe(0);
});

test("a caller that was checked loses its right with its role, and with a new password", () => {
  for (const loss of [REVOKED, { kind: "setPassword", user: "ann", passwordHash: "h" } as const]) {
    const { rights, refusals, change } = serverAfter([], [], "leader");
    const holder = rights.check(ANN, needs);
    let changes = 0;
    const forget = rights.onPermissionsChanged(() => (changes += 1));
    rights.onEntriesApplied();
    expect([rights.permissionErrorFor(holder, needs), changes, refusals]).toEqual([null, 0, []]);
    change(loss);
    rights.onEntriesApplied();
    expect([rights.permissionErrorFor(holder, needs)?.message, changes]).toEqual([DENIED, 1]);
    expect(refusals).toEqual([DENIED]);
    forget();
    change({ kind: "disable" });
    rights.onEntriesApplied();
    expect([rights.permissionErrorFor(holder, needs), changes]).toEqual([null, 1]);
  }
});

test("I4: the keys of a lease are checked once, however many puts of a transaction name it", () => {
  const leases = new Leases();
  leases.grant(1n, 60);
  leases.moveKeyBetweenLeases("leased", 0n, 1n);
  const put = { kind: "put", key: "k", value: "", lease: 1n, wantsFormer: false } as const;
  const inner = { kind: "transaction", compare: [], success: [put], failure: [put] } as const;
  const needs = [...permissionsNeededForOperation({ ...inner, success: [inner] }, { leases })];
  expect(needs.filter((need) => need !== "root" && need.range.start === "leased")).toHaveLength(1);
});

test("a stream from before authentication was enabled goes on if its certificate has the rights", () => {
  const machine = machineAfter(WRITER.slice(0, -1).map(authCommand));
  const authority = createUserAuthView(machine, () => "");
  const guard = servingGuard(authority);
  const rights = new Authorizer(guard, { status: () => ({}) } as Node, machine, machine);
  const holders = ["ann", "bob", undefined].map((CN) => {
    const certificate = { toLegacyObject: () => ({ subject: { CN } }) };
    return rights.check(
      {
        connection: { certificate },
        header: (name: string) => (name === ":path" ? "/etcdserverpb.Watch/Watch" : null),
      } as unknown as StoreCaller,
      () => permissionsNeededToRead(["k"]),
    );
  });
  const goOn = (): boolean[] =>
    holders.map((holder) => rights.permissionErrorFor(holder, () => permissionsNeededToRead(["k"])) === null);
  applyAll(machine, WRITER.slice(-1).map(authCommand));
  expect(goOn()).toEqual([true, false, false]);
  applyAll(machine, [authCommand(REVOKED)]);
  expect(goOn()).toEqual([false, false, false]);
});

test("a request for keys within a range may go on only if the user has rights there", () => {
  const { rights } = serverAfter([], [], "leader");
  const mayTouch = (key: string) =>
    rights.mayAccessKeys(ANN as never, { operation: null, within: singleKeyRange(key) });
  expect([mayTouch("k"), mayTouch("other")]).toEqual([true, false]);
});
