/**
 * Decides how a member starts, from its flags and its files. The first row that fits counts:
 *
 *   flags                          files       step
 *   --force-new-cluster, refused   any         none      the start fails before this decision (forcing.ts)
 *   --force-new-cluster, new       any         force     (forcing.ts)
 *   data of etcd                   any         create    by a conversion
 *   any                            none        create    by bootstrap, join or rejoin (creation.ts); without such a flag, the start fails
 *   any                            forked      refuse    they have another history than the majority (D5)
 *   --auto-rejoin                  claimed     refuse    another cluster lists this address (claims.ts)
 *   any                            retired     rejoin    the files are set aside (rebuilding.ts)
 *   any                            damaged     rebuild   or else rejoin, or wait (rebuilding.ts)
 *   any                            present     resume
 *
 * Opening the files checks them. If that finds damage, the decision is made again. Unreadable and foreign files end the start unchanged.
 */
import { ForceMark } from "../../client/forcing.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { hasDamagedState, isMarkedDamaged, isMarkedRetired } from "../../engine/storage/rebuild/damage.ts";
import { CLAIMED_MARK, OTHER_HISTORY_MARK, serverFiles } from "../../engine/storage/server-files.ts";
import type { ServerOptions } from "../options.ts";

export interface StartFacts {
  /** --force-new-cluster is given, and the previous start did not have it (B6). */
  readonly isForced: boolean;
  readonly isConversion: boolean;
  readonly hasStateFile: boolean;
  /** With --auto-rejoin only. */
  readonly isClaimed: boolean;
  readonly isForked: boolean;
  readonly isRetired: boolean;
  /** Also a member that has run, and has lost its state file (P7). */
  readonly isDamaged: boolean;
}

export type StartStep = "force" | "create" | "refuse" | "rejoin" | "rebuild" | "resume";

export function chooseStart(facts: StartFacts): StartStep {
  if (facts.isForced) return "force";
  if (facts.isConversion || (!facts.hasStateFile && !facts.isDamaged)) return "create";
  if (facts.isForked || facts.isClaimed) return "refuse";
  if (facts.isRetired) return "rejoin";
  return facts.isDamaged ? "rebuild" : "resume";
}

/** Changes nothing. Rejects with RaftKvError "io" if the directory or the state file cannot be read. */
export async function gatherFacts(
  fs: FileSystem,
  { stateDirectory, id, forced, creation, autoRejoins }: ServerOptions,
): Promise<StartFacts> {
  const files = serverFiles(stateDirectory, id);
  return {
    isForced: forced !== null && !new ForceMark(fs, stateDirectory, id).isSet,
    isConversion: creation?.kind === "convert",
    hasStateFile: fs.exists(files.stateFile),
    isClaimed: autoRejoins && fs.exists(`${files.directory}/${CLAIMED_MARK}`),
    isForked: fs.exists(`${files.directory}/${OTHER_HISTORY_MARK}`),
    isRetired: isMarkedRetired(fs, files),
    isDamaged: isMarkedDamaged(fs, files) || (await hasDamagedState(fs, files)),
  };
}
