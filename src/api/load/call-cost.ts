/**
 * Estimates a call's cost from its operations and sizes, and attributes it to key prefixes. Latency is no measure of cost:
 * under load, cheap calls wait as long as the expensive calls that delay them.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { STATUS } from "../../net/grpc/status.ts";
import { METHODS } from "../../net/methods.ts";
import { LoadCounters } from "./load-counters.ts";
import type { FinishedCall } from "./finished-calls.ts";
import { commonKeyPrefixLength } from "./prefix-table.ts";
import { MAX_OPS_LISTED_PER_REQUEST, type KeyOperationSummary } from "./key-uses.ts";

/** The weights for estimating a call's cost. One unit is roughly a microsecond of one member's time. */
export const COST_WEIGHTS = {
  call: 10,
  /** The cost of each write, which every member logs and applies. */
  write: 20,
  event: 5,
  byteIn: 1 / 50,
  byteOut: 1 / 100,
  /** The cost of each time slice of a long read, such as a range that scans many keys to return few. */
  step: 500,
  /** The cost of each second that a watch is open. */
  watch: 1,
} as const;

export function loadOfCall(finished: FinishedCall, uses: readonly KeyOperationSummary[]): LoadCounters {
  const { kind, call, status, hasFailed } = finished;
  const row = METHODS.get(finished.methodPath);
  const load = new LoadCounters();
  // The bytes of a bidirectional stream are counted message by message, so do not count them again when the stream
  // ends.
  if (kind !== "call" || row?.stream !== "bidi") {
    load.bytesIn = finished.bytesIn;
    load.bytesOut = finished.bytesOut;
  }
  if (kind === "events") load.events = 1;
  else load.calls = 1;
  const isLongLived =
    row?.stream === "bidi" || row?.mayBlockIndefinitely === true || row?.isOmittedFromLatencyMetrics === true;
  if (!isLongLived) load.timeUs = 1000 * finished.elapsedMs;
  // Cancellation is the normal end of a stream, so it does not count as an error.
  if (hasFailed && !(isLongLived && status === STATUS.cancelled)) load.errors = 1;
  if (!hasFailed) for (const use of uses) if (use.kind === "write") load.writes += 1;
  if (uses.length === MAX_OPS_LISTED_PER_REQUEST) {
    load.writes *= load.bytesIn / (totalRequestBytes(uses) + 2 * MAX_OPS_LISTED_PER_REQUEST);
    load.isEstimate = true;
  }
  load.cost =
    (kind === "events" ? COST_WEIGHTS.event : COST_WEIGHTS.call) +
    COST_WEIGHTS.write * load.writes +
    COST_WEIGHTS.byteIn * load.bytesIn +
    Math.max(
      COST_WEIGHTS.byteOut * load.bytesOut,
      kind === "call" ? COST_WEIGHTS.step * call.record.timesYieldedToOtherCalls : 0,
    );
  return load;
}

/**
 * Divides a call's load among the key prefixes of its operations. Each operation gets a share of the cost, bytes and
 * writes. But calls, time and errors count in full for each two-level prefix. For example, a transaction on
 * /registry/pods/ and /registry/leases/ counts as one call for each.
 */
export function splitLoadByKeyPrefix(
  load: LoadCounters,
  uses: readonly KeyOperationSummary[],
): readonly (readonly [ByteString, LoadCounters])[] {
  const operations = uses.some(isNotComparison) ? uses.filter(isNotComparison) : uses;
  if (operations.length <= 1) return operations.map((use) => [accessedKeyPrefix(use), load]);
  const inDirectory = Map.groupBy(operations, twoLevelKeyPrefix);
  const writes = operations.filter(({ kind }) => kind === "write").length;
  const reads = operations.length - writes;
  const bytes = totalRequestBytes(operations) + operations.length;
  const answerCost =
    load.cost - COST_WEIGHTS.write * load.writes - COST_WEIGHTS.byteIn * load.bytesIn - COST_WEIGHTS.call;
  return operations.map((use) => {
    const part = 1 / (inDirectory.get(twoLevelKeyPrefix(use))?.length ?? 1);
    const isWrite = use.kind === "write";
    const ofAnswer = reads === 0 ? 1 / writes : Number(!isWrite) / reads;
    const share = new LoadCounters();
    share.calls = part;
    share.timeUs = part * load.timeUs;
    share.errors = part * load.errors;
    share.writes = isWrite ? load.writes / writes : 0;
    share.bytesIn = (load.bytesIn * (use.bytesInRequest + 1)) / bytes;
    share.bytesOut = load.bytesOut * ofAnswer;
    share.cost =
      COST_WEIGHTS.call / operations.length +
      COST_WEIGHTS.write * share.writes +
      COST_WEIGHTS.byteIn * share.bytesIn +
      answerCost * ofAnswer;
    share.isEstimate = load.isEstimate;
    return [accessedKeyPrefix(use), share];
  });
}

/** Returns the prefix that all keys in the operation's range share. */
export function accessedKeyPrefix({ key, rangeEnd }: KeyOperationSummary): ByteString {
  if (rangeEnd === "") return key;
  if (rangeEnd === "\0") return "";
  const length = commonKeyPrefixLength(key, rangeEnd);
  // Recognise a prefix scan by its range end. In a paginated scan of "/a/", each page starts at a different key, but
  // every page has the range end "/a0".
  const endsPrefix =
    rangeEnd.length === length + 1 && rangeEnd.charCodeAt(length) === key.charCodeAt(length) + 1;
  return key.slice(0, endsPrefix ? length + 1 : length);
}

function isNotComparison({ kind }: KeyOperationSummary): boolean {
  return kind !== "compare";
}

function totalRequestBytes(uses: readonly KeyOperationSummary[]): number {
  return uses.reduce((sum, { bytesInRequest }) => sum + bytesInRequest, 0);
}

function twoLevelKeyPrefix({ key }: KeyOperationSummary): ByteString {
  return /^\/?(?:[^/]*\/){0,2}/.exec(key)?.[0] ?? "";
}
