/** Checks and encodes a command for the log. Every command that a member proposes or routes goes through this module. */
import type { ByteString } from "../../../base/byte-string.ts";
import { withMaxResultKeys } from "./admission.ts";
import { validateEncodedCommand, encodeCommand } from "./command-codec.ts";
import type { Command, RetryIds } from "./command.ts";
import { COMMAND_DECLARATIONS, declarationOf } from "./declarations.ts";

export interface Proposal {
  readonly bytes: Buffer;
  readonly changesAuth: boolean;
}

/** The cluster version is too low for a command. */
export interface UnsupportedCommand {
  readonly kind: "unsupported";
  readonly error: string;
}

/**
 * Encodes a command, or returns UnsupportedCommand if the cluster version is too low for it. `routed` and `author`
 * override the command's own fields.
 */
export function encodeProposal(
  command: Command,
  clusterVersion: number,
  routed?: RetryIds,
  author?: ByteString,
): Proposal | UnsupportedCommand {
  const declaration = declarationOf(command);
  const version = declaration.minClusterVersion(command);
  if (clusterVersion < version) {
    const error = `the request needs cluster version ${version}, and this cluster has ${clusterVersion}: upgrade all members`;
    return { kind: "unsupported", error };
  }
  const bytes = encodeCommand(withMaxResultKeys(command, clusterVersion), routed, author);
  return { bytes, changesAuth: declaration.modifiedPartOfState === "rights" };
}

/** Validates a command that another member has encoded. Throws RaftKvError "invalidArgument" if it is malformed. */
export function forwardedProposal(bytes: Buffer): Proposal {
  return {
    bytes,
    changesAuth: COMMAND_DECLARATIONS[validateEncodedCommand(bytes)].modifiedPartOfState === "rights",
  };
}
