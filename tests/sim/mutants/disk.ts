import { BIT_FLIPS, FAILING_FSYNCS, TORN_WRITES } from "./focus.ts";
import type { Mutant } from "./mutant.ts";

/** Rules P1 to P8: disks. */
export const diskMutants: readonly Mutant[] = [
  {
    name: "log-not-synced",
    seed: 3634,
    rule: "P1",
    violates: "Recovery",
    what: "Entries are reported as durable while they are in the page cache only.",
    file: "src/engine/storage/running-storage.ts",
    find: "    await diskLog.sync();\n    endMark",
    replace: "    endMark",
  },
  {
    name: "rename-not-synced",
    seed: 3634,
    rule: "P2",
    violates: "Recovery",
    what: "The directory is not synced after the state file was renamed.",
    file: "src/engine/storage/fs/durable-files.ts",
    find: '"covered");\n  await fs.syncDirectory(dirname(path));',
    replace: '"covered");',
  },
  {
    name: "torn-tail-refused",
    seed: 6,
    rule: "P3",
    violates: "Recovery",
    what: "A torn write is treated as corruption.",
    file: "src/engine/storage/log/log-file.ts",
    find: "    throw corruptFileError(path, offset, `the end of entry ${index} is damaged`);\n  }\n",
    replace:
      '    throw corruptFileError(path, offset, `the end of entry ${index} is damaged`);\n  }\n  throw corruptFileError(path, offset, "the file ends within this entry");\n',
    focus: TORN_WRITES,
  },
  {
    name: "record-checksum-ignored",
    seed: 93,
    rule: "P4",
    violates: "State Machine Safety",
    what: "The checksums of log records are not verified.",
    file: "src/engine/storage/log/log-record.ts",
    find: "if (content.readUInt32LE() !== checksum) return null;",
    replace: "if (checksum < 0) return null;",
    focus: BIT_FLIPS,
  },
  {
    name: "fsync-retried",
    seed: 1,
    rule: "P5",
    violates: "Recovery",
    what: "A failed fsync is repeated, and its success is trusted.",
    file: "src/engine/storage/log/disk-log.ts",
    find: "    await this.#handleOfLastLogFile?.sync();\n",
    replace: "    await this.#handleOfLastLogFile?.sync().catch(() => this.#handleOfLastLogFile?.sync());\n",
    focus: FAILING_FSYNCS,
  },
];
