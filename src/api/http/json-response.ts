/**
 * Converts a call's protobuf responses to JSON as they arrive. A large response is converted a few fields at a time, so
 * that it neither blocks the event loop nor is buffered whole. This assumes that the elements of a repeated field are
 * adjacent, which is how all encoders write them.
 */
import protobuf from "protobufjs";
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { CallEnd, ClientCall, ResponseHandler } from "../../net/grpc/client/client-call.ts";
import type { HeaderField } from "../../net/grpc/http2/hpack/header-table.ts";
import { hasDelayedByRateLimitHeader } from "../limits/delay-notice.ts";
import { LENGTH_PREFIX_BYTES } from "../../net/grpc/message.ts";
import type { WireCode } from "../../net/wire/wire.ts";
import { ResponseBytes } from "./response-bytes.ts";

/**
 * The JSON style of a response. "etcd" writes 64-bit integers as strings and omits default values. "raft", for RaftKV's
 * own API, writes them as numbers and includes default values.
 */
export type JsonDialect = "etcd" | "raft";

const NATIVE_API_JSON_OPTIONS: protobuf.IConversionOptions = {
  longs: Number,
  enums: String,
  bytes: String,
  defaults: true,
};

/** The bytes converted per step. It is a multiple of 3, so that base64 chunks can be concatenated. */
const BYTES_PER_STEP = 48 * 1024;

/** The JSON of a larger response is never built whole. */
export const LARGE_MESSAGE_BYTES = 2 * 1024 * 1024;

/** The flow-control window of a response that has been admitted. */
export const ADMITTED_WINDOW_BYTES = 128 * 1024;

/** The maximum size of a field's tag plus its varint value or length. */
const MAX_FIELD_HEADER_BYTES = 15;
const LENGTH_DELIMITED = 2;

export interface JsonConverterOptions {
  readonly startCall: (handler: ResponseHandler) => ClientCall;
  /** Accounts for buffered bytes. A negative count releases them. */
  readonly adjustBufferedBytes: (bytes: number) => void;
  /** Called when a rate limit starts to delay the call. */
  readonly onDelayedByRateLimit?: () => void;
  /** Returns the fields to add to a response of the "raft" dialect, before it is converted. May throw GrpcError. */
  readonly completeNativeResponse?: (bytes: Buffer) => object;
  /** Runs `work` now, or in a later event loop turn if the current one has used up its time. */
  readonly runOnScheduler: <R>(work: () => R) => Promise<R>;
  /** Resolves when a response that takes several steps may be received. Its rejection ends the call. */
  readonly admit: (protobufBytes: number) => Promise<void>;
  /**
   * Set if the length of a large response's JSON must be known in advance. Such a response is held in memory whole, and
   * converted twice. This is called before its first JSON chunk.
   */
  readonly onMeasured?: ((jsonBytes: number) => void) | undefined;
}

export class JsonResponseConverter implements ResponseHandler {
  readonly call: ClientCall;
  /** Whether the last JSON chunk ended in the middle of a response. */
  isMidMessage = false;
  /** Whether the response of the last JSON chunk is too large to build its JSON whole. */
  isLargeMessage = false;
  /** The field `code` of the last response, in which some calls of raft.proto report a failure. */
  replyCode: WireCode = "OK";
  readonly #dialect: JsonDialect;
  readonly #options: JsonConverterOptions;
  readonly #jsonChunks: AsyncGenerator<string, void>;
  readonly #received: ResponseBytes;
  #callOutcome: CallEnd | null = null;
  #isAdmitted = false;
  #wakeReader = (): void => {};

  constructor(type: protobuf.Type, form: JsonDialect, parts: JsonConverterOptions) {
    this.#dialect = form;
    this.#options = parts;
    this.#received = new ResponseBytes(parts.adjustBufferedBytes, () => this.#waitForMoreBytes());
    this.#jsonChunks = this.#streamResponses(type);
    this.call = parts.startCall(this);
  }

  /** Resolves to the next chunk of JSON; null after the last response. Rejects with GrpcError. */
  async nextJsonChunk(): Promise<string | null> {
    const { done, value } = await this.#jsonChunks.next();
    return done === true ? null : value;
  }

  onResponseHeaders(headers: readonly HeaderField[]): void {
    if (hasDelayedByRateLimitHeader(headers)) this.#options.onDelayedByRateLimit?.();
  }

  onRawBytes(bytes: Buffer): void {
    this.#received.push(bytes);
    this.#wakeReader();
  }

  onCallEnded(end: CallEnd): void {
    this.#callOutcome = end;
    this.#wakeReader();
  }

  onMessage(): void {}

  onDrained(): void {}

  async *#streamResponses(type: protobuf.Type): AsyncGenerator<string, void> {
    const source = this.#received;
    while (await source.waitFor(1)) {
      const byteLength = (await source.take(LENGTH_PREFIX_BYTES)).readUInt32BE(1);
      if (byteLength > BYTES_PER_STEP) await this.#options.admit(byteLength);
      this.#isAdmitted = byteLength > BYTES_PER_STEP;
      // A response of RaftKV's own API (the "raft" dialect) is always converted whole. Its JSON includes default
      // values, so converting in parts would repeat every field in each part.
      if (byteLength <= BYTES_PER_STEP || this.#dialect === "raft") {
        const bytes = await source.take(byteLength);
        this.#isAdmitted = false;
        yield await this.#encodeOnScheduler(bytes, () =>
          this.#dialect === "raft"
            ? this.#nativeResponseToJson(type, bytes)
            : messageToJson(type, new MessageCursor(bytes)),
        );
        continue;
      }
      this.isLargeMessage = byteLength > LARGE_MESSAGE_BYTES;
      if (this.isLargeMessage) await this.#measureIfRequired(type, byteLength);
      this.isMidMessage = true;
      yield "{";
      yield* this.#streamFieldsAsJson(source, type, byteLength);
      this.isMidMessage = false;
      this.#isAdmitted = false;
      yield "}";
    }
  }

  #nativeResponseToJson(type: protobuf.Type, bytes: Buffer): string {
    const added = this.#options.completeNativeResponse?.(bytes);
    const reply = type.toObject(type.decode(bytes), NATIVE_API_JSON_OPTIONS);
    this.replyCode = reply["code"] ?? "OK";
    return JSON.stringify({ ...reply, ...added });
  }

  async #measureIfRequired(type: protobuf.Type, byteLength: number): Promise<void> {
    const { onMeasured } = this.#options;
    if (onMeasured === undefined) return;
    await this.#received.waitFor(byteLength);
    let jsonBytes = "{}".length;
    for await (const chunk of this.#streamFieldsAsJson(this.#received.fork(), type, byteLength))
      jsonBytes += Buffer.byteLength(chunk);
    onMeasured(jsonBytes);
  }

  /** Yields the JSON members of a message, without the enclosing braces. */
  async *#streamFieldsAsJson(
    source: ResponseBytes,
    type: protobuf.Type,
    byteLength: number,
  ): AsyncGenerator<string, void> {
    const names = new FieldNameWriter();
    for (let rest = byteLength; rest > 0;) {
      const ahead = await source.peek(Math.min(rest, BYTES_PER_STEP + MAX_FIELD_HEADER_BYTES));
      const { tag, start, end } = fieldBoundsAt(ahead, 0);
      const field = type.fieldsById[tag >>> 3];
      const inner = field?.resolvedType instanceof protobuf.Type ? field.resolvedType : null;
      if (end > BYTES_PER_STEP && field !== undefined && (inner !== null || field.type === "bytes")) {
        await source.take(start);
        yield `${names.beginFieldOrContinueList(field.name, field.repeated)}${inner === null ? '"' : "{"}`;
        yield* inner === null
          ? this.#streamBase64(source, end - start)
          : this.#streamFieldsAsJson(source, inner, end - start);
        yield inner === null ? '"' : "}";
        rest -= end;
      } else {
        const bytes = await source.take(Math.max(end, endOfCompleteFields(ahead)));
        yield await this.#encodeOnScheduler(bytes, () => fieldsToJson(type, new MessageCursor(bytes), names));
        rest -= bytes.length;
      }
    }
    yield names.closingBracketIfInList();
  }

  async *#streamBase64(source: ResponseBytes, byteLength: number): AsyncGenerator<string, void> {
    for (let rest = byteLength; rest > 0;) {
      await source.waitFor(1);
      // Stay within the first buffered chunk, to avoid a copy.
      const partBytes = Math.max(3, source.contiguousBytes);
      const bytes = await source.take(Math.min(rest, BYTES_PER_STEP, partBytes - (partBytes % 3)));
      rest -= bytes.length;
      yield await this.#encodeOnScheduler(bytes, () => bytes.toString("base64"));
    }
  }

  #encodeOnScheduler({ length }: Buffer, work: () => string): Promise<string> {
    this.#options.adjustBufferedBytes(length);
    return this.#options.runOnScheduler(work).finally(() => this.#options.adjustBufferedBytes(-length));
  }

  /** Resolves to true when bytes may have arrived. If the call has ended, resolves to false, or rejects with its error. */
  async #waitForMoreBytes(): Promise<boolean> {
    if (this.#callOutcome?.error) throw this.#callOutcome.error;
    if (this.#callOutcome !== null) return false;
    if (this.#isAdmitted) this.call.growWindowTo(ADMITTED_WINDOW_BYTES);
    else this.call.replenishWindow();
    await new Promise<void>((resolve) => (this.#wakeReader = resolve));
    return true;
  }
}

/**
 * Writes the field names and punctuation of a JSON object that is converted in several chunks. An array may continue in
 * the next chunk.
 */
class FieldNameWriter {
  #lastFieldName: string | null = null;
  #isInsideList = false;

  /**
   * Returns the text to write before a field's value: a comma if the value continues a list, or else the field's name
   * with its punctuation.
   */
  beginFieldOrContinueList(name: string, isList: boolean): string {
    if (isList && name === this.#lastFieldName) return ",";
    const text = `${this.closingBracketIfInList()}${this.#lastFieldName === null ? "" : ","}"${name}":${isList ? "[" : ""}`;
    this.#lastFieldName = name;
    this.#isInsideList = isList;
    return text;
  }

  closingBracketIfInList(): string {
    return this.#isInsideList ? "]" : "";
  }
}

/** Converts a message to JSON. protobufjs would be several times slower, mostly for base64 and 64-bit integers. */
function messageToJson(type: protobuf.Type, cursor: MessageCursor): string {
  const values = jsonValuesByFieldNumber(type, cursor);
  const labels = delimitersByType.getOrInsertComputed(type, buildFieldDelimiters);
  let text = "";
  for (let id = 1; id < values.length; id++) {
    const value = values[id];
    if (value === undefined) continue;
    const { prefixIfFirstField, prefixIfLaterField, suffix } = labels[id] as FieldDelimiters;
    text += (text === "" ? prefixIfFirstField : prefixIfLaterField) + value + suffix;
  }
  return text === "" ? "{}" : `${text}}`;
}

/** The precomputed JSON text around a field's value. Building it for every key would double the time to encode a list. */
interface FieldDelimiters {
  readonly prefixIfFirstField: string;
  readonly prefixIfLaterField: string;
  readonly suffix: string;
}

const delimitersByType = new Map<protobuf.Type, readonly FieldDelimiters[]>();

function buildFieldDelimiters({ fieldsArray }: protobuf.Type): readonly FieldDelimiters[] {
  const labels: FieldDelimiters[] = [];
  for (const { id, name, repeated } of fieldsArray) {
    const [first, later] = ["{", ","].map((start) => [start, `"${name}":`, repeated ? "[" : ""].join("")) as [
      string,
      string,
    ];
    labels[id] = { prefixIfFirstField: first, prefixIfLaterField: later, suffix: repeated ? "]" : "" };
  }
  return labels;
}

/** Converts the fields in `cursor` to JSON without enclosing braces, so that a message can be converted piece by piece. */
function fieldsToJson(type: protobuf.Type, cursor: MessageCursor, names: FieldNameWriter): string {
  let text = "";
  for (const [id, value] of jsonValuesByFieldNumber(type, cursor).entries()) {
    const field = type.fieldsById[id];
    if (field !== undefined && value !== undefined)
      text += names.beginFieldOrContinueList(field.name, field.repeated) + value;
  }
  return text;
}

/**
 * Returns each field's value as JSON text, indexed by field number. If a non-repeated field occurs twice, the last
 * value wins.
 */
function jsonValuesByFieldNumber(
  type: protobuf.Type,
  cursor: MessageCursor,
): readonly (string | undefined)[] {
  const { fieldsById } = type;
  const values: (string | undefined)[] = [];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    const field = fieldsById[tag >>> 3];
    if (field === undefined) cursor.skip(tag & 7);
    else {
      const earlier = field.repeated ? values[field.id] : undefined;
      const value = fieldValueToJson(field, cursor);
      values[field.id] = earlier === undefined ? value : `${earlier},${value}`;
    }
  }
  return values;
}

function fieldValueToJson({ type, resolvedType }: protobuf.Field, cursor: MessageCursor): string {
  if (resolvedType instanceof protobuf.Type) return messageToJson(resolvedType, cursor.readMessage());
  if (type === "bytes" || type === "string") {
    const { bytes, offset, end } = cursor.readMessage();
    return type === "bytes"
      ? `"${bytes.toString("base64", offset, end)}"`
      : JSON.stringify(bytes.toString("utf8", offset, end));
  }
  const value = cursor.readNumberOrBigInt();
  if (type === "int64") return `"${value}"`;
  if (type === "uint64") return `"${value < 0 ? BigInt.asUintN(64, BigInt(value)) : value}"`;
  if (type === "bool") return String(value !== 0);
  const name = resolvedType?.valuesById[Number(value)];
  return name === undefined ? String(value) : `"${name}"`;
}

/**
 * Returns the tag of the field at offset `at`, and the offsets at which its value begins and ends. The end may lie
 * beyond the buffer.
 */
function fieldBoundsAt(
  bytes: Buffer,
  at: number,
): { readonly tag: number; readonly start: number; readonly end: number } {
  const cursor = new MessageCursor(bytes, at);
  const tag = cursor.readInteger();
  // etcd's responses have only length-delimited and varint fields. A tag is therefore always followed by a varint,
  // which is either the field's length or its value.
  const value = cursor.readInteger();
  return { tag, start: cursor.offset, end: cursor.offset + ((tag & 7) === LENGTH_DELIMITED ? value : 0) };
}

/** Returns the end offset of the last complete field within the first BYTES_PER_STEP. */
function endOfCompleteFields(bytes: Buffer): number {
  const limit = Math.min(bytes.length, BYTES_PER_STEP);
  let at = 0;
  while (at < limit) {
    const { end } = fieldBoundsAt(bytes, at);
    if (end > limit) break;
    at = end;
  }
  return at;
}
