/**
 * Encodes the results of reads piece by piece, as their client takes them. The bytes are those of kv/result-codec.ts. Sizes come
 * first in protobuf, so they are computed without encoding anything.
 */
import { bytesTag } from "../../base/message-cursor.ts";
import { encodeMessage, MessageWriter } from "../../base/message-writer.ts";
import type { LiveVersion } from "../../engine/kv/key-version.ts";
import { encodeResult } from "../../engine/kv/result-codec.ts";
import { OPERATION } from "../../engine/kv/transaction-codec.ts";
import type { OperationResult, RangeResult } from "../../engine/kv/transaction.ts";
import type { LongMessage } from "../../net/grpc/server-call.ts";

/** A piece takes well under a millisecond to encode. */
const PIECE_KEYS = 1024;
const PIECE_BYTES = 256 * 1024;

/** A value of this size is a piece of its own, which saves two copies. */
const LARGE_VALUE_BYTES = 8192;

/** Responses up to this size are encoded at once: waiting for room would cost more than they do. */
export const SMALL_BYTES = 8192;

/** How many versions are measured in one step. */
const STEP_KEYS = 16_384;

/** Returns the response to a read, for `inTurns`. `header` is its first field. */
export function* responseInSteps(
  header: Buffer,
  result: OperationResult,
): Generator<number, Buffer | LongMessage, void> {
  const body = yield* measure(result);
  if (body.byteLength <= SMALL_BYTES) return Buffer.concat([header, encodeResult(result)]);
  const { byteLength, pieces } = joined([whole(header), body]);
  return { byteLength, pieces: gathered(pieces) };
}

/** Returns a message that has `message` as its only field. */
export function asField(field: number, message: LongMessage): LongMessage {
  return { ...message, ...joined([whole(startOfField(field, message.byteLength)), message]) };
}

export function whole(bytes: Buffer): LongMessage {
  return { byteLength: bytes.length, pieces: [bytes] };
}

function* measure(result: OperationResult): Generator<number, LongMessage, void> {
  if (result.kind === "range") {
    const { versions } = result;
    let byteLength = 0;
    for (let from = 0; from < versions.length; from += STEP_KEYS) {
      if (from > 0) yield versions.length;
      for (const version of versions.slice(from, from + STEP_KEYS))
        byteLength += fieldBytes(versionBytes(version));
    }
    return joined([
      { byteLength, pieces: piecesOf(result) },
      whole(encodeResult({ ...result, versions: [] })),
    ]);
  }
  if (result.kind !== "transaction") return whole(encodeResult(result));
  const parts = [whole(encodeResult({ ...result, results: [] }))];
  for (const each of result.results) {
    const header = encodeMessage([[3, each.kind === "transaction" ? 0 : each.revision]]);
    const response = joined([asField(1, whole(header)), yield* measure(each)]);
    parts.push(asField(3, asField(OPERATION[each.kind], response)));
  }
  return joined(parts);
}

function* piecesOf(result: RangeResult): Generator<Buffer> {
  let [run, bytes]: [LiveVersion[], number] = [[], 0];
  const encodeRun = (): Buffer => {
    const piece = encodeResult({ ...result, count: 0, more: false, versions: run });
    [run, bytes] = [[], 0];
    return piece;
  };
  for (const version of result.versions) {
    if (version.value.length >= LARGE_VALUE_BYTES) {
      if (run.length > 0) yield encodeRun();
      yield* piecesOfLarge(version);
    } else {
      run.push(version);
      bytes += version.key.length + version.value.length;
      if (run.length === PIECE_KEYS || bytes >= PIECE_BYTES) yield encodeRun();
    }
  }
  if (run.length > 0) yield encodeRun();
}

function* piecesOfLarge(version: LiveVersion): Generator<Buffer> {
  const { key, value, createRevision, modRevision, lease } = version;
  yield startOfField(2, versionBytes(version));
  yield encodeMessage([
    [1, key],
    [2, createRevision],
    [3, modRevision],
    [4, version.version],
  ]);
  yield startOfField(5, value.length);
  for (let at = 0; at < value.length; at += PIECE_BYTES)
    yield Buffer.from(value.slice(at, at + PIECE_BYTES), "latin1");
  yield encodeMessage([[6, lease]]);
}

function joined(parts: readonly LongMessage[]): LongMessage {
  function* pieces(): Generator<Uint8Array> {
    for (const part of parts) yield* part.pieces;
  }
  return { byteLength: parts.reduce((sum, { byteLength }) => sum + byteLength, 0), pieces: pieces() };
}

/** Joins small pieces, each of which would be a frame. */
function* gathered(pieces: Iterable<Uint8Array>): Generator<Uint8Array> {
  const small: Uint8Array[] = [];
  let bytes = 0;
  for (const piece of pieces) {
    const isLarge = piece.length >= LARGE_VALUE_BYTES;
    if (!isLarge) {
      small.push(piece);
      bytes += piece.length;
    }
    if (bytes > 0 && (isLarge || bytes >= PIECE_BYTES)) {
      yield Buffer.concat(small.splice(0));
      bytes = 0;
    }
    if (isLarge) yield piece;
  }
  if (bytes > 0) yield Buffer.concat(small);
}

const writer = new MessageWriter();

function startOfField(field: number, byteLength: number): Buffer {
  writer.clear();
  writer.integer(byteLength);
  writer.integer(bytesTag(field));
  return writer.toBuffer(0);
}

/** The size of a KeyValue. */
function versionBytes({ key, value, createRevision, modRevision, version, lease }: LiveVersion): number {
  const texts = (key === "" ? 0 : fieldBytes(key.length)) + (value === "" ? 0 : fieldBytes(value.length));
  return (
    texts + numberBytes(createRevision) + numberBytes(modRevision) + numberBytes(version) + numberBytes(lease)
  );
}

/** The size of a field with content of this size. */
function fieldBytes(byteLength: number): number {
  return Math.max(2, numberBytes(byteLength)) + byteLength;
}

/** The size of a field with an integer. 0 is left out. */
function numberBytes(value: number | bigint): number {
  if (value === 0 || value === 0n) return 0;
  if (value < 0) return 11;
  let bytes = 2;
  // Numbers and bigints compare exactly.
  for (let limit = 0x80; value >= limit; limit *= 0x80) bytes += 1;
  return bytes;
}
