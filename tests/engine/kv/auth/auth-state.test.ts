import { heapStats } from "bun:jsc";
import { expect, test } from "bun:test";
import * as fc from "fast-check";
import type { AuthChange } from "../../../../src/engine/kv/auth/auth-change.ts";
import { AuthLoader } from "../../../../src/engine/kv/auth/auth-sections.ts";
import { AuthState } from "../../../../src/engine/kv/auth/auth-state.ts";
import { PermittedKeys, type Permission } from "../../../../src/engine/kv/auth/permission.ts";
import { decodeCommand, encodeCommand } from "../../../../src/engine/kv/commands/command-codec.ts";
import {
  isInRange,
  prefixKeyRange,
  singleKeyRange,
  type KeyRange,
} from "../../../../src/engine/kv/key-range.ts";
import { authDigest, stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { applyAll, machineAfter, machineFrom, sectionsOf } from "../machines.ts";
import { longTest } from "../../../long-test.ts";
import { authChange, authCommand } from "./auth-arbitrary.ts";

const ROOT_USER: readonly AuthChange[] = [
  { kind: "addUser", user: "root", passwordHash: "h" },
  { kind: "grantRole", user: "root", role: "root" },
];
const ENABLED: readonly AuthChange[] = [...ROOT_USER, { kind: "enable", tokenKey: "k" }];

/** Returns the state after the changes, or the first refusal. */
function after(...changes: readonly AuthChange[]): AuthState | string {
  let state = new AuthState();
  for (const change of changes) {
    const next = state.withChange(change);
    if (typeof next === "string") return next;
    state = next;
  }
  return state;
}

function stateAfter(...changes: readonly AuthChange[]): AuthState {
  const state = after(...changes);
  if (typeof state === "string") throw new Error(state);
  return state;
}

const addRole = { kind: "addRole", role: "r" } as const;
const addUser = { kind: "addUser", user: "u", passwordHash: null } as const;
const range = singleKeyRange("k");

test.each<[why: string, changes: readonly AuthChange[]]>([
  ["userExists", [addUser, addUser]],
  ["userNotFound", [{ kind: "deleteUser", user: "u" }]],
  ["userNotFound", [{ kind: "setPassword", user: "u", passwordHash: "h" }]],
  ["userNotFound", [addRole, { kind: "grantRole", user: "u", role: "r" }]],
  ["roleExists", [addRole, addRole]],
  ["roleNotFound", [{ kind: "deleteRole", role: "r" }]],
  ["roleNotFound", [addUser, { kind: "grantRole", user: "u", role: "r" }]],
  ["roleNotFound", [{ kind: "grantPermission", role: "r", range, access: "read" }]],
  ["roleNotGranted", [addUser, addRole, { kind: "revokeRole", user: "u", role: "r" }]],
  ["permissionNotGranted", [addRole, { kind: "revokePermission", role: "r", range }]],
  ["rootUserMissing", [{ kind: "enable", tokenKey: "k" }]],
  [
    "rootRoleMissing",
    [
      { kind: "addUser", user: "root", passwordHash: "h" },
      { kind: "enable", tokenKey: "k" },
    ],
  ],
  ["rootNeeded", [...ENABLED, { kind: "deleteUser", user: "root" }]],
  ["rootNeeded", [...ENABLED, { kind: "revokeRole", user: "root", role: "root" }]],
  ["rootNeeded", [...ENABLED, { kind: "deleteRole", role: "root" }]],
])("a change is refused as %s", (why, changes) => {
  expect(after(...changes)).toBe(why);
});

test("enabling twice keeps the key, so that tokens stay valid", () => {
  expect(stateAfter(...ENABLED, { kind: "enable", tokenKey: "other" }).tokenKey).toBe("k");
});

test("the root user can be removed after authentication was disabled", () => {
  const state = stateAfter(...ENABLED, { kind: "disable" }, { kind: "deleteUser", user: "root" });
  expect([state.isEnabled, state.users.size]).toEqual([false, 0]);
});

test("a deleted role is taken from its users, and does not come back with a new role of that name", () => {
  const grant = { kind: "grantPermission", role: "r", range, access: "read" } as const;
  const given = [addUser, addRole, grant, { kind: "grantRole", user: "u", role: "r" }] as const;
  expect(stateAfter(...given).permits("u", "read", range)).toBe(true);
  const renewed = stateAfter(...given, { kind: "deleteRole", role: "r" }, addRole, grant);
  expect(renewed.permits("u", "read", range)).toBe(false);
});

function permissionsOf(role: number): readonly Permission[] {
  return Array.from({ length: 1500 }, (_, at) => ({
    range: prefixKeyRange(`/${1000 + at}/${role}/`),
    access: "readWrite",
  }));
}

function liveObjects(): number {
  Bun.gc(true);
  return heapStats().objectCount;
}

test.each([
  ["share one role", (): readonly number[] => [0]],
  [
    "each have another combination of roles",
    (user: number) => [...Array(10).keys()].filter((bit) => (user >> bit) & 1),
  ],
])("the memory for permissions does not grow with 900 users that %s", (_, rolesOf) => {
  const roles = new Map(Array.from({ length: 10 }, (__, role) => [`${role}`, permissionsOf(role)]));
  const users = new Map(
    Array.from({ length: 900 }, (__, at) => [
      `u${at}`,
      { passwordHash: null, passwordRevision: 1, roles: rolesOf(at + 1).map(String) },
    ]),
  );
  const state = new AuthState({ revision: 2, tokenKey: "k", users, roles, revocations: [] });
  const before = liveObjects();
  for (const [name, user] of users)
    expect(state.permits(name, "read", singleKeyRange(`/1001/${user.roles.at(-1)}/k`))).toBe(true);
  // The roles have 15,000 permissions. One copy for each user would be more than a million objects.
  expect(liveObjects() - before).toBeLessThan(100_000);
  expect(state.isEnabled).toBe(true);
});

test("a new token key neither disables nor enables authentication", () => {
  const replace = { kind: "replaceTokenKey", tokenKey: "new" } as const;
  expect([stateAfter(...ENABLED, replace).tokenKey, stateAfter(...ROOT_USER, replace).tokenKey]).toEqual([
    "new",
    null,
  ]);
});

test("a user that is deleted and created again has a new password revision", () => {
  const first = stateAfter(addUser);
  const second = stateAfter(addUser, { kind: "deleteUser", user: "u" }, addUser);
  expect(second.users.get("u")?.passwordRevision).toBeGreaterThan(
    first.users.get("u")?.passwordRevision ?? Infinity,
  );
});

test("a permission for the same range replaces the one before", () => {
  const grant = { kind: "grantPermission", role: "r", range } as const;
  const state = stateAfter(addRole, { ...grant, access: "readWrite" }, { ...grant, access: "read" });
  expect(state.roles.get("r")).toEqual([{ range, access: "read" }]);
});

test("only the role root gives every right, not the name root, nor an unknown user", () => {
  const state = stateAfter({ kind: "addUser", user: "root", passwordHash: "h" }, addUser, {
    kind: "grantRole",
    user: "u",
    role: "root",
  });
  expect([state.isRoot("root"), state.isRoot("u"), state.isRoot("nobody")]).toEqual([false, true, false]);
  const everything = { start: "\0", end: null };
  expect(["root", "u", "nobody"].map((user) => state.permits(user, "write", everything))).toEqual([
    false,
    true,
    false,
  ]);
});

test("a range is permitted exactly if each of its keys is, by one permission or another", async () => {
  const bytes = ["", "a", "b", "c"];
  const keys = bytes
    .flatMap((a) => bytes.flatMap((b) => bytes.map((c) => a + b + c)))
    .filter((key) => key !== "");
  const key = fc.constantFrom(...keys);
  const ranges: fc.Arbitrary<KeyRange> = fc.oneof(
    fc.record({ start: key, end: fc.option(key) }),
    key.map(singleKeyRange),
    key.map(prefixKeyRange),
  );
  const permission = fc.record({ range: ranges, access: fc.constantFrom("read", "write", "readWrite") });
  await fc.assert(
    fc.property(fc.array(permission, { maxLength: 5 }), ranges, (permissions, asked) => {
      const readable = permissions.filter(({ access }) => access !== "write").map((each) => each.range);
      // Between two keys of the list there are others, such as the key that follows each at once, and the end of a prefix.
      const others = [
        ...keys.map((each) => `${each}\0`),
        ...readable.flatMap(({ end }) => end ?? []),
        "\xff",
      ];
      const concerned = [...new Set([...keys, ...others])].filter((each) => isInRange(each, asked));
      fc.pre(concerned.length > 0);
      const expected = concerned.every((each) => readable.some((one) => isInRange(each, one)));
      expect(new PermittedKeys(permissions, "read").covers(asked)).toBe(expected);
      for (const count of [2, 5]) {
        const roles = Array.from({ length: count }, (_, role) =>
          permissions.filter((__, at) => at % count === role),
        );
        const sets = roles.map((each) => new PermittedKeys(each, "read"));
        expect(PermittedKeys.coverTogether(sets, asked)).toBe(expected);
      }
    }),
    { numRuns: 2000 },
  );
});

test.each([
  ["b", "f", true],
  ["c", "e", true],
  ["b", "g", false],
  ["a", "f", false],
  ["b", null, false],
])("the roles of a user together permit the range from %p to %p: %p", (start, end, expected) => {
  const grants = ["bc", "cd", "de", "ef", "gh"].map(([from = "", to = ""], at): AuthChange => ({
    kind: "grantPermission",
    role: `r${at % 2}`,
    range: { start: from, end: to },
    access: "read",
  }));
  const roles = ["r0", "r1"].flatMap((role): AuthChange[] => [
    { kind: "addRole", role },
    { kind: "grantRole", user: "u", role },
  ]);
  const state = stateAfter(addUser, ...roles, ...grants);
  expect([state.permits("u", "read", { start, end }), state.permits("u", "write", { start, end })]).toEqual([
    expected,
    false,
  ]);
});

test("an empty range needs a right to its first key", () => {
  const keys = new PermittedKeys([{ range: { start: "b", end: "c" }, access: "read" }], "read");
  expect([keys.covers({ start: "b", end: "a" }), keys.covers({ start: "x", end: "a" })]).toEqual([
    true,
    false,
  ]);
});

test("the log encodes every change without loss", async () => {
  await fc.assert(
    fc.property(authChange, (change) => {
      expect(decodeCommand(encodeCommand(authCommand(change)))).toEqual(authCommand(change));
    }),
  );
});

longTest("S5: users and roles are restored from a snapshot exactly, and go on in the same way", async () => {
  const changes = fc.array(authChange, { maxLength: 40, size: "max" });
  await fc.assert(
    fc.property(changes, changes, (before, later) => {
      const machine = machineAfter(before.map(authCommand));
      const frozen = machine.openFrozenView();
      const copy = machineFrom(frozen.sections(), before.length);
      expect(stateDigest(copy)).toBe(stateDigest(machine));
      for (const each of [machine, copy]) applyAll(each, later.map(authCommand));
      expect(stateDigest(copy)).toBe(stateDigest(machine));
      expect(sectionsOf(copy)).toEqual([...sectionsOf(machine)]);
      expect(stateDigest(machineFrom(frozen.sections(), before.length))).toBe(
        stateDigest(machineAfter(before.map(authCommand))),
      );
    }),
    { numRuns: 300 },
  );
});

test("permissions for ranges with only the same start, or only the same end, are all kept", () => {
  const ranges = [
    { start: "a", end: "c" },
    { start: "a", end: "d" },
    { start: "b", end: "d" },
  ];
  const grants = ranges.map((range): AuthChange => ({
    kind: "grantPermission",
    role: "r",
    range,
    access: "read",
  }));
  expect(stateAfter(addRole, ...grants).roles.get("r")).toHaveLength(3);
});

test.each([-1, 0.5, "1"])("S5: a snapshot with the password revision %p is refused", (revision) => {
  const loader = new AuthLoader();
  expect([loader.add("auth", [5, ""]), loader.add("users", ["u", "", revision])]).toEqual([true, false]);
});

test("a change that changes nothing keeps the revision, and a password gets the revision of its change", () => {
  expect(stateAfter({ kind: "disable" }).hasNeverChanged).toBe(true);
  const grant = { kind: "grantRole", user: "u", role: "root" } as const;
  expect(stateAfter(addUser).users.get("u")?.passwordRevision).toBe(2);
  const state = stateAfter(addUser, grant, grant, { kind: "setPassword", user: "u", passwordHash: "h" });
  expect([state.revision, state.users.get("u")]).toEqual([
    4,
    { passwordHash: "h", passwordRevision: 4, roles: ["root"] },
  ]);
});

test("while authentication is enabled, everything can be removed but root and its role", () => {
  const given = [...ENABLED, addUser, addRole, { kind: "grantRole", user: "root", role: "r" }] as const;
  for (const removal of [
    { kind: "revokeRole", user: "root", role: "r" },
    { kind: "deleteRole", role: "r" },
  ] as const) {
    const state = stateAfter(...given, { kind: "grantRole", user: "root", role: "root" }, removal, {
      kind: "deleteUser",
      user: "u",
    });
    expect([...state.users]).toMatchObject([["root", { roles: ["root"] }]]);
  }
});

test("S5: permissions are in the order of their ranges, also after one is revoked and after a snapshot", () => {
  const ranges = [
    { start: "a", end: "b" },
    { start: "a", end: "c" },
    { start: "a", end: null },
    { start: "b", end: "c" },
  ];
  const grants = [range, ...ranges.toReversed()].map((range): AuthChange => ({
    kind: "grantPermission",
    role: "r",
    range,
    access: "read",
  }));
  const changes: AuthChange[] = [
    ...ENABLED,
    addRole,
    ...grants,
    { kind: "revokePermission", role: "r", range },
  ];
  const machine = machineAfter(changes.map(authCommand));
  const { auth } = machineFrom(sectionsOf(machine), changes.length);
  expect([auth.tokenKey, auth.roles.get("r")?.map((each) => each.range)]).toEqual(["k", ranges]);
  expect(authDigest(auth)).not.toBe(authDigest(new AuthState()));
  expect(machine.apply(changes.length + 1, authCommand(addRole))).toEqual({
    kind: "refused",
    why: "roleExists",
  });
});
