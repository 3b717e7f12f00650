import { expect } from "bun:test";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import type { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { Member, RAISE } from "../sample-member.ts";
import { changesFrom, pairOf } from "../../kv/stores.ts";
import { FULL_KEY_RANGE } from "../../../../src/engine/kv/store/revision-store.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { longTest } from "../../../long-test.ts";
import { recordedDisk } from "./recorded.ts";

const start = (fs: FileSystem): Promise<Member> => Member.start(fs, undefined, "/snapshots");

async function raise(member: Member): Promise<void> {
  await member.write(RAISE);
  await member.tidy();
  await member.checkpoint();
}

function contentOf({ machine }: Member): unknown {
  const { store } = machine;
  return {
    keys: [...store.versionsAt(FULL_KEY_RANGE, store.revision)].flatMap((each) =>
      each === null ? [] : [pairOf(each)],
    ),
    changes: changesFrom(store, store.compactedRevision).map(({ modRevision, key, value }) => [
      modRevision,
      key,
      value,
    ]),
    // Without the log index and the cluster version.
    digest: stateDigest(machine).split("-").slice(1, -1),
  };
}

longTest.each(["d319305", "08cada9"] as const)(
  "O3: the files of %s become a checkpoint when the version rises, despite a power loss at any step",
  async (commit) => {
    const recorded = await recordedDisk(commit);
    const copy = (): MemoryDisk => {
      const disk = recorded.copyDurableState();
      // A copy begins with nothing synced.
      disk.crash(() => true);
      return disk;
    };
    const fs = copy().mount();
    const undisturbed = await start(fs);
    const [expected, first] = [contentOf(undisturbed), fs.operationCount];
    await raise(undisturbed);
    for (let step = first; step < fs.operationCount; step++) {
      for (const kept of [[false], [true, false]]) {
        const disk = copy();
        const dying = await start(
          disk.mount(({ sequenceNumber }) =>
            sequenceNumber === step ? { kind: "die", when: "after" } : null,
          ),
        );
        await raise(dying).catch((error: unknown) => expect(error).toMatchObject({ code: "io" }));
        let change = 0;
        disk.crash(() => kept[change++ % kept.length] === true);
        const restarted = await start(disk.mount());
        expect(contentOf(restarted)).toEqual(expected);
        await raise(restarted);
        disk.crash();
        const last = await start(disk.mount());
        expect([last.storage.snapshotFile?.hasKeys, contentOf(last)]).toEqual([false, expected]);
      }
    }
  },
);
