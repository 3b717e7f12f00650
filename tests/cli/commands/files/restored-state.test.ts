import { expect, test } from "bun:test";
import { join } from "node:path";
import { restoreClusterFiles } from "../../../../src/cli/commands/files/restore.ts";
import { readFlags } from "../../../../src/cli/etcd/flags.ts";
import { revisionBumpFromFlags } from "../../../../src/cli/shared/revision-bump.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { RangeWatch } from "../../../../src/engine/watch/range-watch.ts";
import { WatchHub } from "../../../../src/engine/watch/watch-hub.ts";
import { Tokens } from "../../../../src/auth/tokens.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { loadLatestUsers } from "../../../../src/engine/storage/users-file.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { runCommand } from "../../command-answer.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { authCommand } from "../../../engine/kv/auth/auth-arbitrary.ts";
import { machineAfter } from "../../../engine/kv/machines.ts";
import { HEADER, snapshotBytes } from "../../../engine/storage/sample-snapshot.ts";
import { FILES, Member, STATE_DIR } from "../../../engine/storage/sample-member.ts";

const BUMP = 5_000_000_000;

function put(key: string): Command {
  return { kind: "put", key, value: "v", request: null, routed: null };
}

/** Restores a backup of a machine in format 4, or of a member's checkpoint. Returns what a server starts with. */
async function restored(from: KvStateMachine | Member, bump: number) {
  const fs = new MemoryDisk().mount();
  const bytes =
    from instanceof Member
      ? await from.checkpoint().then(() => from.backup())
      : await snapshotBytes(from, { ...HEADER, position: { index: from.appliedIndex, term: 1 } });
  await fs.writeFile("/backup", bytes);
  await restoreClusterFiles(fs, "/backup", STATE_DIR, 2, bump);
  const member = await Member.start(fs);
  const { format } = JSON.parse(Buffer.from((await fs.readFile(FILES.stateFile)) ?? []).toString());
  return { fs, member, machine: member.machine, format };
}

function watched(machine: KvStateMachine, from: number): readonly string[] {
  const told: string[] = [];
  new RangeWatch(new WatchHub(machine), { start: "", end: null }, from, {
    isDrained: true,
    whenDrained: (action) => action(),
    sendToClient: (changes) =>
      told.push(...[...changes].map(({ key, modRevision }) => `${key}@${modRevision}`)),
    onCaughtUp: () => {},
    onCompacted: (revision) => told.push(`compacted ${revision}`),
  }).start();
  return told;
}

test("B2: old watchers are told of a bump, also after a checkpoint and another restore", async () => {
  const { machine, member } = await restored(machineAfter([put("a"), put("b")]), BUMP);
  const bumped = BUMP + 3;
  expect([machine.revision, watched(machine, bumped)]).toEqual([bumped, []]);
  for (const key of "ac") await member.write(put(key));
  for (const each of [machine, (await restored(member, 0)).machine]) {
    for (const from of [1, 3, 130, bumped - 1]) expect(watched(each, from)).toEqual([`compacted ${bumped}`]);
    expect(watched(each, bumped)).toEqual([`a@${bumped + 1}`, `c@${bumped + 2}`]);
    expect(each.store.getAtRevision("a", bumped)).toMatchObject({ modRevision: 2, version: 1 });
    expect(stateDigest(each)).toBe(stateDigest(machine));
  }
  expect((await restored(member, 1)).machine.store.compactedRevision).toBe(bumped + 3);
});

test("V6: an old backup is restored in the format of 0.8, with or without a bump", async () => {
  const old = machineAfter([put("a"), { kind: "compact", revision: 2, request: null, routed: null }]);
  expect([(await restored(old, 0)).format, (await restored(old, 1)).format]).toEqual([8, 8]);
});

test("B3: a token of the old cluster is not valid in the restored one", async () => {
  const old = machineAfter([
    authCommand({ kind: "addUser", user: "root", passwordHash: "h" }),
    authCommand({ kind: "grantRole", user: "root", role: "root" }),
    authCommand({ kind: "enable", tokenKey: "k" }),
  ]);
  const { fs, machine } = await restored(old, 0);
  const [before, after] = [new Tokens(old, () => 0, 1000), new Tokens(machine, () => 0, 1000)];
  expect(() => after.userForToken(before.issue("root", 2))).toThrow("invalid auth token");
  const frontend = new Tokens({ auth: await loadLatestUsers(fs, STATE_DIR) }, () => 0, 1000);
  expect(frontend.userForToken(after.issue("root", 2))).toBe("root");
});

test.each([
  [[], 0, null],
  [["--bump-revision=0"], 0, "miss changes without an error"],
  [["--bump-revision=7", "--mark-compacted"], 0, null],
  [["--bump-revision=7"], 2, "needs --mark-compacted"],
  [["--mark-compacted"], 2, "needs a --bump-revision"],
  [["--bump-revision=-1", "--mark-compacted"], 2, "an integer from 0"],
  [[`--bump-revision=${2 ** 52}`, "--mark-compacted"], 1, "is too large"],
])("snapshot restore %j", async (flags, exitCode, text) => {
  await using directory = await temporaryDirectory();
  const [file, stateDir] = [join(directory.path, "backup"), join(directory.path, "new")];
  await Bun.write(file, await snapshotBytes());
  expect(await runCommand(["snapshot", "restore", file, stateDir, "--servers=1", ...flags])).toMatchObject({
    exitCode,
    output: { stderr: text === null ? null : expect.stringContaining(text) },
  });
  expect(await Bun.file(join(stateDir, "cluster.json")).exists()).toBe(exitCode === 0);
});

test("the variables of etcd can ask for a bump", () => {
  expect(
    revisionBumpFromFlags(readFlags([], { ETCD_BUMP_REVISION: "7", ETCD_MARK_COMPACTED: "true" }).flags),
  ).toBe(7);
});
