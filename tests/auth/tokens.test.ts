import { expect, test } from "bun:test";
import type { AuthChange } from "../../src/engine/kv/auth/auth-change.ts";
import { Tokens } from "../../src/auth/tokens.ts";
import { authCommand } from "../engine/kv/auth/auth-arbitrary.ts";
import { Stamped } from "../engine/kv/history/stamped.ts";
import { applyAll, machineAfter, machineFrom, sectionsOf } from "../engine/kv/machines.ts";

const DAY_MS = 24 * 3600 * 1000;

const ROOT_AND_ANN: readonly AuthChange[] = [
  { kind: "addUser", user: "root", passwordHash: "h" },
  { kind: "grantRole", user: "root", role: "root" },
  { kind: "addUser", user: "ann", passwordHash: "h" },
];

/** Returns a machine with a user ann, who has got `token`. */
function loggedIn() {
  const machine = machineAfter(
    [...ROOT_AND_ANN, { kind: "enable", tokenKey: "k" } as const].map(authCommand),
  );
  const time = { nowMs: 1_800_000_000_000 };
  const tokens = new Tokens(machine, () => time.nowMs, DAY_MS);
  const token = tokens.issue("ann", machine.auth.users.get("ann")?.passwordRevision ?? 0);
  const change = (...changes: readonly AuthChange[]): void => applyAll(machine, changes.map(authCommand));
  return { machine, time, tokens, token, change };
}

test("B14: a member that lacks the secrets does not call a token invalid", () => {
  const { machine, time, token } = loggedIn();
  const cutOff = new Tokens(machine, () => time.nowMs, DAY_MS, { signingKeysOf: () => [] });
  expect(() => cutOff.userForToken(token)).toThrow("no leader");
});

test("every server knows the user of a token, also after a restart", () => {
  const { machine, time, tokens, token } = loggedIn();
  const other = new Tokens(machineFrom(sectionsOf(machine), machine.appliedIndex), () => time.nowMs, DAY_MS);
  expect([tokens.userForToken(token), other.userForToken(token)]).toEqual(["ann", "ann"]);
});

test("a token outlives changes of roles", () => {
  const { tokens, token, change } = loggedIn();
  change({ kind: "grantRole", user: "ann", role: "root" }, { kind: "revokeRole", user: "ann", role: "root" });
  expect(tokens.userForToken(token)).toBe("ann");
});

test.each<[what: string, changes: readonly AuthChange[]]>([
  ["a new password", [{ kind: "setPassword", user: "ann", passwordHash: "h" }]],
  ["the deletion of its user", [{ kind: "deleteUser", user: "ann" }]],
  [
    "the deletion of its user, who is created again",
    [
      { kind: "deleteUser", user: "ann" },
      { kind: "addUser", user: "ann", passwordHash: "h" },
    ],
  ],
  ["the end of authentication", [{ kind: "disable" }]],
  ["a replaced key", [{ kind: "replaceTokenKey", tokenKey: "other" }]],
  ["another key", [{ kind: "disable" }, { kind: "enable", tokenKey: "other" }]],
])("%s ends a token", (_, changes) => {
  const { tokens, token, change } = loggedIn();
  expect(tokens.userForToken(token)).toBe("ann");
  change(...changes);
  expect(() => tokens.userForToken(token)).toThrow("etcdserver: invalid auth token");
});

test("a token ends a day after its last use", () => {
  const { tokens, token, time } = loggedIn();
  time.nowMs += DAY_MS - 1;
  expect(tokens.userForToken(token)).toBe("ann");
  time.nowMs += DAY_MS - 1;
  expect(tokens.userForToken(token)).toBe("ann");
  time.nowMs += DAY_MS;
  expect(() => tokens.userForToken(token)).toThrow("invalid auth token");
});

test("W11: a proof of renewal keeps only its own token valid at another member, for a day after the use", () => {
  const { machine, tokens, token, time, change } = loggedIn();
  const otherMember = () => new Tokens(machine, () => time.nowMs, DAY_MS);
  time.nowMs += 1;
  const unused = tokens.issue("ann", machine.auth.users.get("ann")?.passwordRevision ?? 0);
  time.nowMs += DAY_MS - 2;
  tokens.userForToken(token);
  const proof = tokens.proofOfRenewal(token) ?? "";
  expect(tokens.proofOfRenewal(unused)).toBeNull();
  const usedMs = time.nowMs;
  time.nowMs += DAY_MS - 1;
  expect(otherMember().userForToken(token, false, proof)).toBe("ann");
  const later = proof.replace(`${usedMs}`, `${usedMs + 1}`);
  for (const [given, shown] of [
    [token, null],
    [token, ""],
    [token, later],
    [unused, proof],
  ] as const)
    expect(() => otherMember().userForToken(given, false, shown)).toThrow("invalid auth token");
  time.nowMs += 1;
  expect(() => otherMember().userForToken(token, false, proof)).toThrow("invalid auth token");
  expect(tokens.proofOfRenewal(token)).toBeNull();
  time.nowMs -= 1;
  change({ kind: "setPassword", user: "ann", passwordHash: "h" });
  expect(() => otherMember().userForToken(token, false, proof)).toThrow("invalid auth token");
});

test("a resumed stream keeps its token at a member whose clock is far behind", () => {
  const { time, tokens, token } = loggedIn();
  time.nowMs -= 1000 * DAY_MS;
  expect(tokens.userForToken(token, true)).toBe("ann");
  expect(() => tokens.userForToken(token)).toThrow("invalid auth token");
});

test("a token with any other character is refused", () => {
  const { tokens, token } = loggedIn();
  for (let at = 0; at < token.length; at += 1) {
    const changed = token.slice(0, at) + (token[at] === "A" ? "B" : "A") + token.slice(at + 1);
    expect(() => tokens.userForToken(changed)).toThrow("invalid auth token");
  }
  for (const changed of ["", ".", `${token}.`, `${token}A`, token.slice(0, -1), `.${token}`]) {
    expect(() => tokens.userForToken(changed)).toThrow("invalid auth token");
  }
});

const UNSIGNED = { sign: JSON.stringify, verify: JSON.parse };

test.each([{}, { isRenewedByUse: true }, { jwt: UNSIGNED }])(
  "a token from a wrong clock does not outlive its TTL: %j",
  (options) => {
    for (const aheadMs of [30_000, 3_600_000, 1826 * DAY_MS, -1_799_999_000_000]) {
      const { machine, time } = loggedIn();
      const tokens = new Tokens(machine, () => time.nowMs, DAY_MS, options);
      time.nowMs += aheadMs;
      const token = tokens.issue("ann", machine.auth.users.get("ann")?.passwordRevision ?? 0);
      expect(tokens.userForToken(token)).toBe("ann");
      time.nowMs -= aheadMs;
      if (aheadMs === 30_000) expect(tokens.userForToken(token)).toBe("ann");
      else expect(() => tokens.userForToken(token)).toThrow("invalid auth token");
      time.nowMs += Math.max(DAY_MS, aheadMs);
      expect(() => tokens.userForToken(token)).toThrow("invalid auth token");
    }
  },
);

test.each([{}, { jwt: UNSIGNED }])(
  "a token from the future is refused when its time comes, also after a restart: %j",
  (options) => {
    for (const writesAhead of [false, true]) {
      const [{ machine, time }, log] = [loggedIn(), new Stamped(4)];
      const at = (days: number): Tokens =>
        new Tokens(
          { auth: machine.auth, store: log.store },
          () => time.nowMs + days * DAY_MS,
          DAY_MS,
          options,
        );
      const logIn = (): string => at(9).issue("ann", machine.auth.users.get("ann")?.passwordRevision ?? 0);
      const early = logIn();
      for (const days of writesAhead ? [9, 0, 9] : [0, 9]) log.put("k", "", time.nowMs + days * DAY_MS);
      if (writesAhead) log.compact(log.revision);
      const good = logIn();
      log.put("k", "", time.nowMs + 9 * DAY_MS);
      expect(() => at(9.5).userForToken(early)).toThrow("invalid auth token");
      expect(at(9.5).userForToken(good)).toBe("ann");
    }
  },
);

test("more invalid tokens than a server remembers are all refused, and do not harm a valid one", () => {
  const { tokens, token } = loggedIn();
  for (let count = 0; count < 2000; count++)
    expect(() => tokens.userForToken(`forged${count}`)).toThrow("invalid auth token");
  expect(tokens.userForToken(token)).toBe("ann");
});

test("a full cache forgets the tokens that it can verify again, but not one that use has extended", () => {
  const { machine, time, tokens, token } = loggedIn();
  const logIn = (): string => {
    time.nowMs += 1;
    const issued = tokens.issue("ann", machine.auth.users.get("ann")?.passwordRevision ?? 0);
    tokens.userForToken(issued);
    return issued;
  };
  time.nowMs += DAY_MS / 2;
  tokens.userForToken(token);
  const usedOnce = logIn();
  expect(tokens.proofOfRenewal(usedOnce)).not.toBeNull();
  for (let count = 0; count < 2000; count++) logIn();
  expect(tokens.proofOfRenewal(usedOnce)).toBeNull();
  time.nowMs += DAY_MS * 0.75;
  expect([tokens.userForToken(token), tokens.userForToken(usedOnce)]).toEqual(["ann", "ann"]);
});
