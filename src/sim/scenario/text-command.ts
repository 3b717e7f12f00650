/** Plain-text commands for the log entries of scenarios. Any bytes will do, because the Raft core never parses a command. */
import type { Payload } from "../../engine/raft/entry.ts";

/** Commands are padded to this size, so that limits in bytes are easy to calculate. */
export const PADDED_COMMAND_BYTES = 100;

export function textCommand(
  text: string,
  byteLength = PADDED_COMMAND_BYTES,
): Payload & { readonly kind: "command" } {
  return { kind: "command", command: Buffer.from(text.padEnd(byteLength)) };
}

/** Returns the text of a command; null for other entries. */
export function commandText(payload: Payload): string | null {
  return payload.kind === "command" ? payload.command.toString().trimEnd() : null;
}
