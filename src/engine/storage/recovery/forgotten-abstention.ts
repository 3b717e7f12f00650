/**
 * Detects an outdated state file that has the right term and vote, but does not say that the member must abstain (rule
 * P17). Only the state file's copy can reveal that, because the repair of a log also moves the end mark back.
 *
 * Example: a member loses entries 7 to 10. It saves that it abstains until entry 10, and cuts its log after 6. Then the
 * disk loses that save. The files now look like those of a member that never had more than six entries.
 */
import { mayStopAbstaining } from "../../raft/hard-state.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { compareStateWithCopy, type StateFileContent } from "../state-file.ts";
import { readSyncedEnd } from "./log-recovery.ts";

/**
 * Resolves to whether `state` lacks an abstention that `copy` has, and that still applies. `logEnd` is the last readable
 * entry.
 *
 * The copy may be the outdated file instead, because the end of an abstention is not synced there. So the abstention
 * does not apply if the log or the end mark shows that the member has caught up.
 */
export async function hasForgottenAbstention(
  fs: FileSystem,
  directory: string,
  state: StateFileContent,
  copy: StateFileContent | null,
  logEnd: LogPosition,
): Promise<boolean> {
  if (copy === null || compareStateWithCopy(state, copy) !== 0) return false;
  const isFarEnough = (end: LogPosition | null): boolean =>
    end !== null && mayStopAbstaining(copy.hardState, end);
  if (isFarEnough(logEnd) || isFarEnough(state.hardState.abstainsUntil)) return false;
  return !isFarEnough(await readSyncedEnd(fs, directory, state));
}
