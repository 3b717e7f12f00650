import { expect, test } from "bun:test";
import { authStateThatDeniesEveryone, LatestAuthStateTracker } from "../../src/auth/known-users.ts";
import { AuthState } from "../../src/engine/kv/auth/auth-state.ts";
import { enabledUsers } from "../server/lifecycle/steps/scripted-peers.ts";

const [DISABLED, OLDER, NEWER] = [new AuthState(), enabledUsers(), enabledUsers("ann")];
const DENYING = authStateThatDeniesEveryone("key");

test.each<[string, AuthState, AuthState | null, AuthState | null, AuthState]>([
  ["its own users", OLDER, null, null, OLDER],
  ["the newer users of a peer", OLDER, NEWER, null, NEWER],
  ["its own users, if those of a peer are older", NEWER, OLDER, null, NEWER],
  ["its own users, if a peer withholds its own", OLDER, null, DENYING, OLDER],
  ["no login, if it has no authentication and a peer withholds its users", DISABLED, null, DENYING, DENYING],
])("a member accepts %s", (_, own, ofPeer, fallback, expected) => {
  const users = new LatestAuthStateTracker(
    { auth: own },
    own,
    () => "key",
    async () => {},
  );
  users.overrideLocalAuthState(ofPeer, fallback);
  expect(users.auth).toBe(expected);
});

test("the changes that are applied while the users file is written share the next write", async () => {
  const machine = { auth: DISABLED };
  const written: number[] = [];
  const [begun, disk] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const save = async ({ users }: AuthState): Promise<void> => {
    begun.resolve();
    await disk.promise;
    written.push(users.size);
  };
  const users = new LatestAuthStateTracker(machine, DISABLED, () => "key", save);
  for (const user of ["a", "b", "c", "d"]) {
    machine.auth = machine.auth.withChange({ kind: "addUser", user, passwordHash: null }) as AuthState;
    users.saveIfChanged();
    await begun.promise;
  }
  const saved = users.whenSaved();
  disk.resolve();
  await saved;
  expect(written).toEqual([1, 4]);
});
