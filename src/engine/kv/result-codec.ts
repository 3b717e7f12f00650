/** Encodes the results of operations as the responses of etcd's service KV (proto/etcd/rpc.proto). */
import { defined, unreachable } from "../../base/assert.ts";
import { MessageWriter } from "../../base/message-writer.ts";
import type { LiveVersion } from "./key-version.ts";
import { OPERATION } from "./transaction-codec.ts";
import type { OperationResult } from "./transaction.ts";

const writer = new MessageWriter();

/** Returns the response of etcd to an operation, without its header, which each server writes for itself. */
export function encodeResult(result: OperationResult): Buffer {
  writer.clear();
  writeResult(writer, result);
  return writer.toBuffer(0);
}

/** Writes what `encodeResult` returns. */
export function writeResult(out: MessageWriter, result: OperationResult): void {
  switch (result.kind) {
    case "put":
      if (result.former !== null) writeVersion(out, 2, result.former);
      return;
    case "delete":
      writeVersions(out, 3, result.former);
      return out.field(2, result.count);
    case "range":
      out.field(4, result.count);
      out.field(3, Number(result.more));
      return writeVersions(out, 2, result.versions);
    case "transaction":
      for (const each of result.results.toReversed()) {
        out.messageField(3, () => {
          out.messageField(OPERATION[each.kind], () => {
            writeResult(out, each);
            // The header of a transaction within another one is empty, as in etcd.
            out.messageField(1, () => out.field(3, each.kind === "transaction" ? 0 : each.revision));
          });
        });
      }
      return out.field(2, Number(result.succeeded));
    default:
      return unreachable(result);
  }
}

/** Writes KeyValues from the last to the first, without the array that `toReversed` creates. */
function writeVersions(out: MessageWriter, field: number, versions: readonly LiveVersion[]): void {
  for (let at = versions.length - 1; at >= 0; at--)
    writeVersion(out, field, defined(versions[at], "no version is missing"));
}

/** Returns a field that is a KeyValue. */
export function encodeVersion(field: number, version: LiveVersion): Buffer {
  writer.clear();
  writeVersion(writer, field, version);
  return writer.toBuffer(0);
}

/** Writes a KeyValue. */
export function writeVersion(out: MessageWriter, field: number, version: LiveVersion): void {
  out.messageField(field, () => {
    out.field(6, version.lease);
    out.field(5, version.value);
    out.field(4, version.version);
    out.field(3, version.modRevision);
    out.field(2, version.createRevision);
    out.field(1, version.key);
  });
}
