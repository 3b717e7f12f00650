import type { SimulationSettings } from "../../../src/sim/settings.ts";
import type { Mutant } from "./mutant.ts";

function among(
  servers: number,
  ...lifecycle: NonNullable<SimulationSettings["lifecycle"]>
): Partial<SimulationSettings> {
  return { servers, lifecycle };
}

/** Rules P15 to P19: each of these takes out a safeguard against failing disks or mistakes of an operator. */
export const lifecycleMutants: readonly Mutant[] = [
  {
    name: "unreadable-values-collected",
    rule: "P15",
    what: "A values file that cannot be read is replaced with zeros.",
    file: "src/engine/kv/store/segment-set.ts",
    find: "if (error instanceof UnreadableError) return null;",
    replace: "",
    also: [
      {
        file: "src/engine/storage/values/value-files.ts",
        find: "if (this.#unreplaced.has(number))",
        replace: "if (false)",
      },
    ],
    focus: among(1, "EIO"),
  },
  {
    name: "unopened-values-empty",
    rule: "P15",
    what: "A start takes a values file that it may not open for an empty one.",
    file: "src/engine/storage/snapshot/checkpoint-loading.ts",
    find: "if (!isDamage(error)) throw error;",
    replace:
      "mark(error);\nif (!isDamage(error)) return { path: valuesPath, file: { ...NO_FILE, readInto: () => 0 }, start: 0 };",
    also: [
      {
        file: "src/engine/storage/values/value-files.ts",
        find: "if (this.#unreplaced.has(number))",
        replace: "if (false)",
      },
    ],
    focus: among(1, "EACCES"),
  },
  {
    name: "rejoin-deletes-files",
    rule: "P15",
    what: "A member with damaged files supplies no values from them, and deletes them when it rejoins.",
    file: "src/engine/storage/rebuild/rebuild.ts",
    find: "await setAside(fs, files, await unnamedFiles(fs, files, state));",
    replace:
      'for (const name of await unnamedFiles(fs, files, state)) await fs.removeFile(files.directory + "/" + name);',
    also: [
      {
        file: "src/server/start/rebuilding.ts",
        find: "FetchValues: fetchValuesHandler(fs, files, clusterId),",
        replace: "",
      },
    ],
    focus: among(3, "zeroedBlock"),
  },
  {
    name: "rebuild-without-reserve",
    rule: "I8",
    what: "A rebuild on a full disk does not draw on the reserve.",
    file: "src/server/files.ts",
    find: "    fs: reserve.backing(fs),\n",
    replace: "    fs,\n",
    focus: among(3, "ENOSPC", "zeroedBlock"),
  },
  {
    name: "directory-not-pinned",
    rule: "P16",
    what: "A member goes on after a volume was mounted over its directory.",
    file: "src/engine/storage/fs/pinned-file-system.ts",
    find: "if (replaced !== null) throw",
    replace: "if (false) throw",
    focus: among(3, "missingVolume"),
  },
  {
    name: "retired-files-vote",
    rule: "P18",
    what: "Files from before a rejoin vote.",
    file: "src/engine/node/messenger.ts",
    find: "if (incarnation <= this.#node.incarnation) return null;",
    replace: "return null;",
    focus: among(3, "missingVolume"),
  },
  {
    name: "second-cluster-served",
    rule: "P19",
    what: "A first member without files ignores the cluster that calls it.",
    file: "src/server/start/bootstrap.ts",
    find: "server.options?.autoRejoins === true ?",
    replace: "false ?",
    focus: among(3, "missingVolume"),
  },
  {
    name: "duplicate-stays",
    rule: "P19",
    what: "A copy of a member runs on beside the original.",
    file: "src/server/start/own-address.ts",
    find: "throw new DuplicateError(id, address);",
    replace: "continue;",
    focus: among(3, "clonedVolume"),
  },
  {
    name: "swapped-members-stay",
    rule: "P19",
    what: "Members at swapped addresses neither work nor exit.",
    file: "src/server/start/own-address.ts",
    find: "if (owner === undefined) return;",
    replace: "return;",
    focus: among(3, "swappedVolumes"),
  },
  {
    name: "lost-end-taken-for-torn",
    rule: "P17",
    what: "A start ignores that the log ends before its mark.",
    file: "src/engine/storage/recovery/log-recovery.ts",
    find: "if (damage === null && !isShort)",
    replace: "if (damage === null)",
    focus: among(3, "lostWrites"),
  },
  {
    name: "mark-only-at-stop",
    rule: "P17",
    what: "The mark of the log's end does not follow the syncs of a running member.",
    file: "src/engine/storage/log/end-mark.ts",
    find: "    this.#end = end;\n    this.#write();",
    replace: "    this.#end = end;",
    focus: among(1, "lostWrites"),
  },
  {
    name: "lost-end-votes",
    rule: "P17",
    what: "A member that has lost the end of its log votes for a shorter one.",
    file: "src/engine/raft/state.ts",
    find: "!endsAbstention(this.#abstention, end) :",
    replace: "false :",
    focus: among(3, "lostWrites"),
  },
  {
    name: "rejoin-deposes-leader",
    rule: "P9",
    what: "A member rejoins with a later term, which costs an election.",
    file: "src/engine/raft/hard-state.ts",
    find: "currentTerm: entry.term,",
    replace: "currentTerm: entry.term + 1,",
    focus: among(3, "emptiedVolume"),
  },
  {
    name: "waiting-member-unguarded",
    rule: "P4",
    what: "A member that waits for its rebuild answers without a login.",
    file: "src/server/start/new-server.ts",
    find: "newServer.authority ?? NO_USERS",
    replace: "NO_USERS",
    focus: among(3, "zeroedBlock"),
  },
  {
    name: "first-member-feels-alone",
    rule: "P14",
    what: "A damaged member that began alone asks no other member.",
    file: "src/server/start/rebuilding.ts",
    find: ", ...hinted]",
    replace: "]",
    focus: among(3, "zeroedBlock"),
  },
];
