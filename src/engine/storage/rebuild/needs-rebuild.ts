// Every command loads this module, so it must not import the code of the storage.
import { RaftKvError } from "../../../base/errors.ts";

/** Thrown when a running member can no longer use its files. The process then restarts and rebuilds them. */
export class NeedsRebuildError extends RaftKvError {
  /** The message that is logged before the restart. */
  readonly messageToLogBeforeRestart: string;

  constructor(cause: RaftKvError, summary: string = "a file is damaged: starting again to rebuild it") {
    super("corruption", cause.message, { cause });
    this.messageToLogBeforeRestart = summary;
  }
}
