import { RaftKvError } from "../errors.ts";

/** Thrown when a member can go on only in a new process. main.ts then executes the program again, with the same flags. */
export class NeedsRestartError extends RaftKvError {
  /** The line that is logged before the restart, with the message as its field `why`. */
  readonly announcement: string;

  constructor(announcement: string, why: string, options?: { readonly cause: RaftKvError }) {
    super("failedPrecondition", why, options);
    this.announcement = announcement;
  }
}
