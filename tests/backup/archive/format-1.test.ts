/** format-1/ is what `raftkv backup run` wrote shortly before release 0.3. Every later release must read it, so it is never recorded again. */
import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { listArchivedHistories } from "../../../src/backup/archive/archive-objects.ts";
import { openArchivedState } from "../../../src/backup/archive/archived-state.ts";
import { chooseHistoryToRestore } from "../../../src/backup/archive/choice.ts";
import { verifyArchivedHistory } from "../../../src/backup/archive/verification.ts";
import { DirectoryStore } from "../../../src/backup/objects/directory-store.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { entriesOf } from "../../engine/kv/machines.ts";

const store = new EnvelopeStore(new DirectoryStore(new OsFileSystem(), join(import.meta.dir, "format-1")));
const reading = { store, scratchDirectory: tmpdir() };

test("O1: an archive of format 1 gives the hashes that its cluster had", async () => {
  const cluster = chooseHistoryToRestore(store.location, await listArchivedHistories(store), null, null);
  const last = { index: 14, revision: 6, keys: 2, hash: "fd32335f685078b3c7c6cf4e71d4b2f7" };
  expect(await verifyArchivedHistory(reading, cluster)).toMatchObject({
    problems: [],
    lastRestoredState: last,
    lastPositionWithMatchingHash: { index: 14 },
  });
});

test("O1: an archive of format 1 gives keys, leases, users and stamps at a time", async () => {
  await using state = await openArchivedState(reading, null, { kind: "time", timeMs: 1_798_288_912_500 });
  const { stateMachine } = state.replay;
  expect(entriesOf(stateMachine)).toEqual([
    ["greeting", "hello again"],
    ["session", "open"],
  ]);
  expect(
    Array.from(stateMachine.store.leases.all(), ({ ttlSeconds, keys }) => [ttlSeconds, [...keys]]),
  ).toEqual([[600, ["session"]]]);
  expect([...stateMachine.auth.users.keys()]).toEqual(["alice"]);
  expect(stateMachine.store.stamps.at(4)?.timeMs).toBe(1_798_288_912_033);
});
