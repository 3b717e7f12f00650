/**
 * Makes --force-new-cluster take effect only once.
 *
 * A service manager starts a server with the same flags every time. If the flag took effect at each start, it would cut
 * the server off from the members that have joined since. So the flag is ignored if the previous start also had it
 * (rule B6). An empty marker file records a start with the flag, and is synced before the server serves. A start
 * without the flag deletes the file.
 *
 * A member refuses the flag if forcing is unsafe, for example because its cluster still has a leader (force-guard.ts).
 * The member saves the reason in the marker file, so that later starts refuse the flag too. Without the saved reason,
 * an automatic restart would force a new cluster as soon as the other members were down.
 */
import { dirname } from "node:path";
import { RaftKvError } from "../../../base/errors.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { makeDirectoryDurably } from "../../../engine/storage/fs/durable-files.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { removeFile } from "../../../engine/storage/fs/removal.ts";
import { quotedCommand } from "../../../health/command-text.ts";
import { readTextOrEmpty } from "./own-files.ts";

/** Records that the last start of a server or a frontend had --force-new-cluster. */
export class ForcedStartMarker {
  readonly path: string;
  readonly #fs: FileSystem;

  constructor(fs: FileSystem, stateDirectory: string, owner: MemberId | "frontend") {
    this.#fs = fs;
    this.path = `${stateDirectory}/${owner === "frontend" ? owner : `server_${owner}`}.forced`;
  }

  get exists(): boolean {
    return this.#fs.exists(this.path);
  }

  /** Resolves to why --force-new-cluster was refused at an earlier start; "" if it was not. */
  async readWhyForcedStartWasRefused(): Promise<string> {
    return readTextOrEmpty(this.#fs, this.path);
  }

  /** Rejects with RaftKvError "failedPrecondition" if --force-new-cluster was refused at an earlier start. */
  async throwIfRefusedBefore(): Promise<void> {
    const why = await this.readWhyForcedStartWasRefused();
    if (why !== "")
      throw this.#refusalError(`it waits for an operator, because an earlier start found that ${why}`);
  }

  /** Saves the reason for refusing --force-new-cluster in the marker file, and then rejects with "failedPrecondition". */
  async saveRefusalAndThrow(why: string): Promise<never> {
    await this.write(why);
    throw this.#refusalError(why);
  }

  #refusalError(why: string): RaftKvError {
    const how = `To force a cluster here all the same, stop the other members, delete ${this.path}, and start again`;
    return new RaftKvError("failedPrecondition", `--force-new-cluster is refused: ${why}. ${how}`);
  }

  async lastForceNewClusterOutcome(): Promise<"none" | "done" | "refused"> {
    if (!this.exists) return "none";
    return (await this.readWhyForcedStartWasRefused()) === "" ? "done" : "refused";
  }

  warnFlagIgnored(log: Logger): void {
    const how = `Remove the flag. To force a new cluster again, run ${quotedCommand("rm", this.path)}, and restart with the flag`;
    log.warn(`--force-new-cluster is ignored, because the previous start had it, too. ${how}`);
  }

  /**
   * Ignores --force-new-cluster on a member that has no data yet. Still writes the marker file at `path`, so that the
   * flag is also ignored at the next restart, when there is data.
   *
   * Rejects instead if an earlier start failed in `saveRefusalAndThrow`, because an operator must clear that refusal.
   */
  async ignoreForceFlagAtFirstStart(log: Logger): Promise<void> {
    await this.throwIfRefusedBefore();
    log.warn(`--force-new-cluster is ignored, because ${dirname(this.path)} has no data`);
    await this.write();
  }

  async write(refusal: string = ""): Promise<void> {
    await makeDirectoryDurably(this.#fs, dirname(this.path));
    await this.#fs.writeFile(this.path, Buffer.from(refusal));
    await this.#fs.syncFile(this.path);
    await this.#fs.syncDirectory(dirname(this.path));
  }

  /**
   * Deletes the marker file. Call this only while holding the member's lock. A duplicate process that fails to get the
   * lock must not delete the marker of the running member.
   */
  async clear(): Promise<void> {
    if (!this.#fs.exists(this.path)) return;
    await removeFile(this.#fs, this.path, "noData");
    await this.#fs.syncDirectory(dirname(this.path));
  }
}
