/** Encodes a command for the log. Every command that a member proposes or routes goes through this module. */
import type { ByteString } from "../../../base/byte-string.ts";
import { withMaxResultKeys } from "./admission.ts";
import { validateEncodedCommand, encodeCommand } from "./command-codec.ts";
import type { Command, RetryIds } from "./command.ts";
import { COMMAND_DECLARATIONS, declarationOf } from "./declarations.ts";

export interface Proposal {
  readonly bytes: Buffer;
  readonly changesAuth: boolean;
}

/** Encodes a command. `routed` and `author` override the command's own fields. */
export function encodeProposal(command: Command, routed?: RetryIds, author?: ByteString): Proposal {
  const bytes = encodeCommand(withMaxResultKeys(command), routed, author);
  return { bytes, changesAuth: declarationOf(command).modifiedPartOfState === "rights" };
}

/** Validates a command that another member has encoded. Throws RaftKvError "invalidArgument" if it is malformed. */
export function forwardedProposal(bytes: Buffer): Proposal {
  return {
    bytes,
    changesAuth: COMMAND_DECLARATIONS[validateEncodedCommand(bytes)].modifiedPartOfState === "rights",
  };
}
