import { expect, test } from "bun:test";
import { initialClusterInfo } from "../../../../src/engine/kv/cluster-info.ts";
import type { AuthChange } from "../../../../src/engine/kv/auth/auth-change.ts";
import { authSectionValues } from "../../../../src/engine/kv/auth/auth-sections.ts";
import { AuthState } from "../../../../src/engine/kv/auth/auth-state.ts";
import {
  encodeAuthStateJson,
  parseAuthStateJson,
  withSourceUsers,
} from "../../../../src/engine/kv/standby/users.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { restoredInitialState } from "../../../../src/engine/storage/recovery/restored-state.ts";

const revoke = (id: string, name: string, revokedAtMs: number): AuthChange => ({
  kind: "revokeCertificate",
  revocation: { id, name, revokedAtMs, expiresAtMs: 0 },
});
const unrevoke = (id: string, name: string): AuthChange => ({
  kind: "unrevokeCertificate",
  revocation: { id, name },
});

function stateAfter(...changes: readonly AuthChange[]): AuthState {
  return changes.reduce((state, change) => state.withChange(change) as AuthState, new AuthState());
}

test.each<[what: string, changes: readonly AuthChange[], table: readonly string[], revision: number]>([
  [
    "a certificate keeps its first revocation",
    [revoke("a1", "pay", 5), revoke("a1", "", 9)],
    ["a1 pay 5"],
    2,
  ],
  ["the time of a name moves forward", [revoke("*", "pay", 5), revoke("*", "pay", 9)], ["* pay 9"], 3],
  ["the time of a name does not move back", [revoke("*", "pay", 9), revoke("*", "pay", 5)], ["* pay 9"], 2],
  ["names are separate", [revoke("*", "a", 5), revoke("*", "b", 5), unrevoke("*", "a")], ["* b 5"], 4],
  ["an id is taken back without its name", [revoke("a1", "pay", 5), unrevoke("a1", "")], [], 3],
  ["taking back a name leaves its ids", [revoke("a1", "pay", 5), unrevoke("*", "pay")], ["a1 pay 5"], 2],
  [
    "other changes leave the table",
    [revoke("a1", "pay", 5), { kind: "addRole", role: "r" }],
    ["a1 pay 5"],
    3,
  ],
])("%s", (_, changes, table, revision) => {
  const state = stateAfter(...changes);
  expect(state.revocations.map(({ id, name, revokedAtMs }) => `${id} ${name} ${revokedAtMs}`)).toEqual([
    ...table,
  ]);
  expect(state.revision).toBe(revision);
});

test("V1: without revocations, the users have only the sections that cluster version 5 knows", () => {
  const sections = authSectionValues(stateAfter(revoke("a1", "pay", 5), unrevoke("a1", "")));
  expect(sections.map(([name]) => name)).toEqual(["auth", "roles", "permissions", "users", "userRoles"]);
});

test.each([
  [5, 0],
  [6, 1],
])("V1: a standby at cluster version %d copies %d revocations", (version, count) => {
  const source = parseAuthStateJson(encodeAuthStateJson(stateAfter(revoke("*", "pay", 5)))) as AuthState;
  expect(withSourceUsers(new AuthState(), source, version).revocations).toHaveLength(count);
});

test("V1: a restored cluster keeps the revocations, and begins at a version that has them", () => {
  const auth = stateAfter(
    { kind: "addUser", user: "root", passwordHash: "x" },
    { kind: "grantRole", user: "root", role: "root" },
    { kind: "enable", tokenKey: "k" },
    revoke("*", "pay", 5),
  );
  const backup = {
    info: { position: { index: 1, term: 1 } },
    state: { ...new KvStateMachine().state, auth, clusterInfo: initialClusterInfo(6) },
  };
  const { state } = restoredInitialState(backup, { clusterId: "c", members: [] }).snapshot;
  expect(state.auth.revocations).toEqual(auth.revocations);
  expect(state.clusterInfo.version).toBe(6);
});
