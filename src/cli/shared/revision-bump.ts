/** The revision flags of `etcdutl snapshot restore`, shared by all commands that restore. */
import { integerReader } from "../../base/config/value-reader.ts";
import { MAX_BUMPED_REVISION } from "../../engine/storage/recovery/restored-state.ts";
import { booleanFlag, option, type Parameters, type ValuesOf } from "./command.ts";
import { UsageError } from "./result.ts";

export const REVISION_BUMP_OPTIONS = {
  "bump-revision": option(
    "N",
    integerReader(0, MAX_BUMPED_REVISION),
    "Add N to the revision of a restored or forced cluster",
    "0",
  ),
  "mark-compacted": booleanFlag("With --bump-revision: tell older watchers to read again"),
} satisfies Parameters;

/**
 * Returns the amount to add to the revision. As in etcdutl, giving only one of --bump-revision and --mark-compacted is
 * a UsageError.
 */
export function revisionBumpFromFlags({
  "bump-revision": bump,
  "mark-compacted": isCompacted,
}: ValuesOf<typeof REVISION_BUMP_OPTIONS>): number {
  if (bump > 0 && !isCompacted) throw new UsageError("--bump-revision needs --mark-compacted");
  if (bump === 0 && isCompacted) throw new UsageError("--mark-compacted needs a --bump-revision above 0");
  return bump;
}
