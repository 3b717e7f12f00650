/** The revision flags of `etcdutl snapshot restore`, shared by all commands that restore. */
import { integerReader } from "../../base/config/value-reader.ts";
import { MAX_BUMPED_REVISION, type RevisionBump } from "../../engine/kv/revision-jump.ts";
import { booleanFlag, option, type Parameters, type ValuesOf } from "./command.ts";
import { UsageError } from "./result.ts";

export const REVISION_BUMP_OPTIONS = {
  "bump-revision": option(
    "N",
    integerReader(0, MAX_BUMPED_REVISION),
    "Add N to the revision of a restored or forced cluster, instead of skipping all revisions that may be in use. 0 keeps the history, also after a start from a copy, and gives out lost revisions again",
  ),
  "mark-compacted": booleanFlag("With --bump-revision: tell older watchers to read again"),
} satisfies Parameters;

/**
 * Returns the value of --bump-revision. As in etcdutl, a bump above 0 and --mark-compacted need each other, or else this
 * throws UsageError.
 */
export function revisionBumpFromFlags({
  "bump-revision": bump,
  "mark-compacted": isCompacted,
}: ValuesOf<typeof REVISION_BUMP_OPTIONS>): RevisionBump {
  if (bump && !isCompacted) throw new UsageError("--bump-revision needs --mark-compacted");
  if (!bump && isCompacted) throw new UsageError("--mark-compacted needs a --bump-revision above 0");
  return bump;
}
