/**
 * Converts log entries of format 1 to the current format. Duplicate writes become no-ops.
 *
 * Each server converts its own log, and all must produce the same bytes. They do, because only the earlier entries
 * decide whether a write is a duplicate. A server's snapshot position and commit index play no part.
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { encodeWtf8 } from "../../../base/text.ts";
import { encodeCommand } from "../../kv/commands/command-codec.ts";
import { legacyTextFingerprint } from "../../kv/retries/retry-window.ts";
import type { Entry } from "../../raft/entry.ts";
import type { Format1DuplicateFilter } from "./format1-retries.ts";
import type { Format1Entry } from "./format1-log-file.ts";

/** Converts one entry. `retries` must have seen all earlier entries. A write that had no effect becomes a no-op. */
export function convertEntry(
  entry: Format1Entry,
  retries: Pick<Format1DuplicateFilter, "recordUnlessDuplicate">,
): Entry {
  const { index, term, clientId, requestId = 0 } = entry;
  const noop: Entry = { index, term, payload: { kind: "noop" } };
  if (entry.kind === "noop") return noop;
  if (entry.kind === "configuration") {
    return { index, term, payload: { kind: "configuration", configuration: entry.members } };
  }
  const pairs = entry.kind === "put" ? [[entry.key, entry.value]] : splitIntoRows(2, entry.writes);
  const request = clientId === undefined ? null : { clientId, requestId };
  const fingerprint = request === null ? "" : legacyTextFingerprint(entry.kind === "put" ? pairs[0] : pairs);
  if (!retries.recordUnlessDuplicate(entry, fingerprint)) return noop;
  const writes = pairs.map(([key = "", value = ""]) => ({
    key: textToByteString(key),
    value: textToByteString(value),
  }));
  const command = encodeCommand({ kind: "baseWrites", writes, fingerprint, request, routed: null });
  return { index, term, payload: { kind: "command", command } };
}

export function textToByteString(text: string): ByteString {
  return Buffer.byteLength(text) === text.length ? text : encodeWtf8(text).toString("latin1");
}

export function splitIntoRows<T>(width: number, values: readonly T[]): readonly (readonly T[])[] {
  return Array.from({ length: Math.ceil(values.length / width) }, (_, row) =>
    values.slice(row * width, (row + 1) * width),
  );
}
