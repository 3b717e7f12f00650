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
 * Resolves to whether `state` lacks an abstention that `copy` has, and that still applies. The copy may itself be the
 * outdated file, because it is never synced. In that case the member has caught up, and its end mark shows so.
 */
export async function hasForgottenAbstention(
  fs: FileSystem,
  directory: string,
  state: StateFileContent,
  copy: StateFileContent | null,
): Promise<boolean> {
  if (copy === null || copy.hardState.abstainsUntil === null) return false;
  if (compareStateWithCopy(state, copy) !== 0) return false;
  const isFarEnough = (end: LogPosition | null): boolean =>
    end !== null && mayStopAbstaining(copy.hardState, end);
  if (isFarEnough(state.hardState.abstainsUntil)) return false;
  return !isFarEnough(await readSyncedEnd(fs, directory, state));
}
