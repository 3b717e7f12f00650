import type { RaftKvError } from "../../../base/errors.ts";
import { NeedsRestartError } from "../../../base/process/needs-restart.ts";

/** Thrown when a file of a running member is damaged or missing. The process then restarts and rebuilds it. */
export class NeedsRebuildError extends NeedsRestartError {
  override readonly code = "corruption";

  constructor(cause: RaftKvError) {
    super("a file is damaged: starting again to rebuild it", cause.message, { cause });
  }
}
