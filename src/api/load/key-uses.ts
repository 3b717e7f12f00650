/**
 * Summarises the operations of a request for the call log and for load accounting. Long keys are truncated, and values
 * are omitted.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { DEFAULT_REQUEST_LIMITS, type RequestLimits } from "../../net/requests/request-limits.ts";
import { type KeyRange, onlyKeyOf, singleKeyRange } from "../../engine/kv/key-range.ts";
import { METHODS } from "../../net/methods.ts";
import type { KvOperation } from "../../engine/kv/txn/transaction.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import type { MethodDeclaration } from "../../net/declaration.ts";
import { type Decoder, cachingRequestDecoder, keysOfRequest } from "../calls/request.ts";

/** One operation of a request. */
export interface KeyOperationSummary {
  readonly kind: "read" | "write" | "compare" | "watch";
  /** The key, truncated to MAX_SUMMARY_KEY_BYTES. */
  readonly key: ByteString;
  /** The end of the key range, encoded as in etcd: "" for a single key, and "\0" for an unbounded range. */
  readonly rangeEnd: ByteString;
  /** How many bytes of the request belong to this operation. For a put, this includes the value. */
  readonly bytesInRequest: number;
}

const MAX_SUMMARY_KEY_BYTES = 256;

/** The most operations listed for one request. The rest are ignored. */
export const MAX_OPS_LISTED_PER_REQUEST = 256;

/** The approximate protobuf overhead of a key and its value: their tags and lengths. */
const PROTOBUF_OVERHEAD_BYTES_PER_KEY = 4;

/** Decode without a size limit, so that the keys of a request rejected for its size can still be reported. */
const NO_SIZE_LIMIT: RequestLimits = { ...DEFAULT_REQUEST_LIMITS, maxBytes: Infinity };

const NO_BYTES = Buffer.alloc(0);

const decodersByMethod = new Map<MethodDeclaration, Decoder<unknown>>();

function decoderWithoutSizeLimit(rpc: MethodDeclaration): Decoder<unknown> {
  return cachingRequestDecoder(rpc, NO_SIZE_LIMIT);
}

/** Returns the operations of a request in their order, with both branches of a transaction. */
export function summarizeRequestOperations(
  path: string,
  call: Pick<ServerCall, "record">,
): readonly KeyOperationSummary[] {
  const [rpc, { request, decodedRequest }] = [METHODS.get(path), call.record];
  if (rpc?.format.keys === undefined || (request ?? decodedRequest) === null) return [];
  const { operation, name } =
    keysOfRequest(
      rpc,
      decodersByMethod.getOrInsertComputed(rpc, decoderWithoutSizeLimit),
      call,
      request ?? NO_BYTES,
    ) ?? {};
  const uses: KeyOperationSummary[] = [];
  if (operation) appendOperationSummaries(uses, operation);
  return name === undefined
    ? uses
    : uses.map(({ kind }) => summarizeKeyOperation(kind, singleKeyRange(name)));
}

function appendOperationSummaries(uses: KeyOperationSummary[], operation: KvOperation): void {
  if (uses.length >= MAX_OPS_LISTED_PER_REQUEST) return;
  if (operation.kind === "put")
    uses.push(summarizeKeyOperation("write", singleKeyRange(operation.key), operation.value?.length));
  else if (operation.kind !== "transaction")
    uses.push(summarizeKeyOperation(operation.kind === "range" ? "read" : "write", operation.range));
  else {
    for (const { range } of operation.compare.slice(0, MAX_OPS_LISTED_PER_REQUEST - uses.length))
      uses.push(summarizeKeyOperation("compare", range));
    for (const each of [...operation.success, ...operation.failure]) appendOperationSummaries(uses, each);
  }
}

export function summarizeKeyOperation(
  kind: KeyOperationSummary["kind"],
  range: KeyRange,
  valueBytes: number = 0,
): KeyOperationSummary {
  const { start, end } = range;
  const rangeEnd = onlyKeyOf(range) === null ? (end ?? "\0") : "";
  const bytes = start.length + rangeEnd.length + valueBytes + PROTOBUF_OVERHEAD_BYTES_PER_KEY;
  return { kind, key: truncateKey(start), rangeEnd: truncateKey(rangeEnd), bytesInRequest: bytes };
}

/** Truncates a key by copying, because a slice would keep the whole key in memory. */
function truncateKey(key: ByteString): ByteString {
  return key.length <= MAX_SUMMARY_KEY_BYTES
    ? key
    : Buffer.from(key.slice(0, MAX_SUMMARY_KEY_BYTES), "latin1").toString("latin1");
}
