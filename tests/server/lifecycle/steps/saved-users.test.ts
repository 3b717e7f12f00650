import { expect, test } from "bun:test";
import { LatestAuthStateTracker } from "../../../../src/auth/known-users.ts";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { AuthState } from "../../../../src/engine/kv/auth/auth-state.ts";
import { encodeCommand } from "../../../../src/engine/kv/commands/command-codec.ts";
import type { Entry } from "../../../../src/engine/raft/entry.ts";
import type { RecoverableState } from "../../../../src/engine/storage/rebuild/recoverable-state.ts";
import { createServerStorage, openServerStorage } from "../../../../src/engine/storage/server-storage.ts";
import { loadSavedUsers, saveUsers, usersPath } from "../../../../src/engine/storage/users-file.ts";
import { encodeAuthState, copyUsersFromPeer } from "../../../../src/server/lifecycle/steps/first-users.ts";
import {
  mayHaveAuthEnabled,
  loadStartupAuthState,
  refuseClientsWhileUsersAreUnknown,
} from "../../../../src/server/lifecycle/steps/saved-users.ts";
import { ADD_ROOT, enabledUsers, ScriptedPeers, voters } from "./scripted-peers.ts";

const IDENTITY = { clusterId: "c", serverId: 0, members: voters(0, 1, 2) };
const OWN_FILE = usersPath("/state", 0);
const command = encodeCommand({ kind: "auth", change: ADD_ROOT, request: null, routed: null });
const ENTRIES: readonly Entry[] = [
  { index: 1, term: 1, payload: { kind: "command", command } },
  { index: 2, term: 1, payload: { kind: "noop" } },
];
const LOG = { log: { base: { index: 0, term: 0 }, entries: ENTRIES } };
const ENABLE = encodeCommand({
  kind: "auth",
  change: { kind: "enable", tokenKey: "key" },
  request: null,
  routed: null,
});
const ENABLING: Entry = { index: 3, term: 1, payload: { kind: "command", command: ENABLE } };
const ENABLING_LOG = { log: { ...LOG.log, entries: [...ENTRIES, ENABLING] } };
const sending = (...names: readonly string[]) => ({
  authEnabled: true,
  users: encodeAuthState(enabledUsers(...names)),
});
const HIDING = { authEnabled: true };

test.each<[string, object[], object, string]>([
  ["the latest users of the others", [sending(), sending("ann")], LOG, "ann,root"],
  ["none, if another member has no authentication", [HIDING, {}], LOG, ""],
  [
    "none, if its log has only committed changes",
    [],
    { ...ENABLING_LOG, committed: { index: 3, term: 1 } },
    "",
  ],
  ["none, if nothing in its files enables authentication", [], LOG, ""],
  ["no answer, if its log enables authentication", [HIDING], ENABLING_LOG, "unknown"],
  [
    "no answer, if it has joined and its log ends before that",
    [],
    { ...LOG, identity: { ...IDENTITY, members: [] } },
    "unknown",
  ],
  ["no answer, if it abstains", [], { hardState: { abstainsUntil: { index: 1, term: 1 } } }, "unknown"],
])("a member with a damaged users file gets %s", async (_, answers, fields, outcome) => {
  const peers = new ScriptedPeers();
  const { fs, memberComponents } = peers.server;
  peers.answers.CheckPeer = (_request, host) =>
    answers[host - 1] ?? Promise.reject(new RaftKvError("unavailable", "down"));
  await createServerStorage(fs, "/state", IDENTITY);
  const { recovered } = await openServerStorage(fs, "/state", 0);
  await fs.writeFile(OWN_FILE, Buffer.from("damaged"));
  const names = loadStartupAuthState(memberComponents, fs, { ...recovered, ...fields }).then((auth) =>
    auth === null ? "unknown" : [...auth.users.keys()].toSorted().join(),
  );
  expect([await peers.outcomeOf(names, 10), peers.repairs.length]).toEqual([
    outcome,
    outcome === "unknown" ? 0 : 1,
  ]);
});

test("a member whose log may enable authentication does not believe a peer without any", async () => {
  const peers = new ScriptedPeers();
  const { fs, memberComponents } = peers.server;
  peers.down(2);
  await createServerStorage(fs, "/state", IDENTITY);
  const { recovered } = await openServerStorage(fs, "/state", 0);
  await fs.writeFile(OWN_FILE, Buffer.from("damaged"));
  const log = { ...recovered.log, entries: [...ENTRIES, ENABLING] };
  const loaded = loadStartupAuthState(memberComponents, fs, { ...recovered, log });
  expect(await peers.outcomeOf(loaded, 10)).toBeNull();
});

test.each([
  ["reports a repair if it has replaced the file", true, 1],
  ["reports no repair if the disk refuses the file", false, 0],
])("a member that gets its users from a leader serves, and %s", async (_, isSaved, repairs) => {
  const peers = new ScriptedPeers();
  const { fs, memberComponents } = peers.server;
  await fs.makeDirectory("/state");
  await fs.writeFile(OWN_FILE, Buffer.from("damaged"));
  const save = async (auth: AuthState) => (isSaved ? saveUsers(fs, "/state", IDENTITY, auth) : undefined);
  const users = new LatestAuthStateTracker({ auth: enabledUsers() }, null, () => "key", save);
  let isOpen = false;
  const clientRefusals = { refuseUntilLifted: () => () => (isOpen = true) };
  const server = { ...memberComponents, clientRefusals } as never;
  await peers.outcomeOf(refuseClientsWhileUsersAreUnknown(server, fs, users)(), 10);
  expect([isOpen, peers.repairs.length]).toEqual([true, repairs]);
});

test("an unreadable users file is not replaced", async () => {
  const peers = new ScriptedPeers();
  const fs = peers.disk.mount(() => ({ kind: "refuse", message: "EACCES" }));
  expect(
    await peers.outcomeOf(
      loadStartupAuthState(peers.server.memberComponents, fs, { identity: IDENTITY } as never),
      10,
    ),
  ).toContain("EACCES");
});

const IN_LOG = { logFragments: [{ entries: new Map(ENTRIES.entries()) }] };

test.each<[string, AuthState | "damaged" | null, object, object, boolean]>([
  ["no sign of users", null, {}, {}, false],
  ["a users file", enabledUsers(), {}, {}, true],
  ["a damaged users file", "damaged", {}, {}, true],
  ["users in its snapshot", null, { isAuthEnabledInSnapshot: true }, {}, true],
  ["users in its log", null, IN_LOG, {}, true],
  [
    "a users file without authentication",
    new AuthState().withChange(ADD_ROOT) as AuthState,
    IN_LOG,
    {},
    false,
  ],
  ["a peer with users", null, {}, HIDING, true],
])("whether a damaged member with %s demands a login", async (_, saved, fields, answer, needsLogin) => {
  const peers = new ScriptedPeers();
  const { fs } = peers.server;
  peers.answers.CheckPeer = () => answer;
  await fs.makeDirectory("/state");
  if (saved === "damaged") await fs.writeFile(OWN_FILE, Buffer.from(saved));
  else if (saved !== null) await saveUsers(fs, "/state", IDENTITY, saved);
  const recoverable = {
    clusterId: "c",
    logFragments: [],
    isAuthEnabledInSnapshot: false,
    ...fields,
  } as unknown as RecoverableState;
  expect(await peers.outcomeOf(mayHaveAuthEnabled(peers.server, recoverable, ["m1:2380"]), 10)).toBe(
    needsLogin,
  );
});

test.each<[string, object, string]>([
  ["sends its users", sending(), "enabled: true"],
  [
    "has no authentication",
    { refusesCaller: true, users: encodeAuthState(new AuthState()) },
    "enabled: false",
  ],
  ["fails", new RaftKvError("unavailable", "it is down"), "it is down"],
  ["refuses it", { ...HIDING, refusesCaller: true }, "does not recognise this server"],
  ["sends nonsense", { users: '[["users",[[1]]]]' }, "has sent invalid users"],
])("a new server asks a member that %s", async (_, answer, outcome) => {
  const peers = new ScriptedPeers();
  peers.answers.CheckPeer = () => (answer instanceof Error ? Promise.reject(answer) : answer);
  const saved = copyUsersFromPeer(peers.server, "c", "m1:2380").then(() =>
    loadSavedUsers(peers.disk.copyDurableState().mount(), "/state", IDENTITY),
  );
  expect(
    await peers.outcomeOf(
      saved.then(({ isEnabled }) => `enabled: ${isEnabled}`),
      10,
    ),
  ).toContain(outcome);
});
