import { expect, test } from "bun:test";
import { AuthState } from "../../../../src/engine/kv/auth/auth-state.ts";
import { bcryptCost, usersWithoutBcrypt } from "../../../../src/engine/kv/auth/password-hash.ts";

const bcrypt = (cost: string): string => `$2b$${cost}$${"a".repeat(53)}`;

test("a bcrypt hash has a cost from 4 to 31, and 60 characters", () => {
  const hashes = [...["03", "04", "31", "32"].map(bcrypt), `${bcrypt("10")}a`, ""];
  expect(hashes.map(bcryptCost)).toEqual([null, 4, 31, null, null, null]);
});

test("only users whose password has another hash need a new one for etcd", () => {
  const hashes = { zoe: "$argon2id$", bob: bcrypt("10"), robot: null, ann: "$argon2id$" };
  const users = new Map(
    Object.entries(hashes).map(([name, passwordHash]) => [
      name,
      { passwordHash, passwordRevision: 2, roles: [] },
    ]),
  );
  const auth = new AuthState({ revocations: [], revision: 2, tokenKey: null, users, roles: new Map() });
  expect(usersWithoutBcrypt(auth)).toEqual(["ann", "zoe"]);
});
