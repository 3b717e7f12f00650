/**
 * Reads a range page by page, at a single revision. The timeout restarts for each page, so that a slow consumer does
 * not run out of time.
 */
import type { KeyValue } from "../../../../proto/etcd/kv.ts";
import { requireDefined } from "../../../base/assert.ts";
import { keyAfter, type Range } from "../arguments.ts";
import { timeLeftMs } from "../../core/budget.ts";
import type { FailoverConnection } from "../../core/connection.ts";
import { hasCode } from "../../core/errors.ts";
import { RPCS, responseRevision } from "../../core/rpcs.ts";
import type { CallOptions } from "../types.ts";

/**
 * The key limit of the first page. etcd cannot limit a response by bytes, so pages begin small, and grow while their
 * size and duration allow.
 */
export const FIRST_PAGE_KEY_LIMIT = 32;
const MAX_PAGE_KEYS = 2048;
const MAX_PAGE_GROWTH_FACTOR = 4;
const MAX_PAGE_BYTES = 2 * 1024 * 1024;
/** Pages do not shrink below this size, because the round trip then dominates their duration. */
const MIN_PAGE_BYTES = 64 * 1024;
const FRACTION_OF_TIME_LEFT_PER_PAGE = 1 / 4;

export interface PageRequest extends Range {
  readonly limit: number;
  /** The revision to read; 0 for the current one. */
  readonly revision: number;
  readonly sort_order?: "DESCEND" | undefined;
  readonly keys_only?: boolean;
  readonly count_only?: boolean;
}

export interface Page {
  readonly kvs: readonly KeyValue[];
  readonly revision: number;
  /** The request for the next page; null if this page is the last. */
  readonly nextPageRequest: PageRequest | null;
}

export async function readPage(
  connection: FailoverConnection,
  request: PageRequest,
  options: CallOptions,
): Promise<Page> {
  const { currentEndpoint } = connection;
  const budget = connection.newTimeBudget(options);
  const wantedMs = timeLeftMs(budget) * FRACTION_OF_TIME_LEFT_PER_PAGE;
  const startMs = performance.now();
  const response = await connection.read(RPCS.range, request, budget).catch((error: unknown) => {
    // If the read timed out although the connection still works, the page may have been too large. It is retried with
    // one key.
    const isConnected = currentEndpoint !== null && currentEndpoint === connection.currentEndpoint;
    if (hasCode(error, "unavailable") && isConnected && request.limit > 1) return null;
    throw error;
  });
  if (response === null) return readPage(connection, { ...request, limit: 1 }, options);
  const { kvs, more } = response;
  const revision = request.revision || responseRevision(response);
  if (!more) return { kvs, revision, nextPageRequest: null };
  const { key } = requireDefined(kvs.at(-1), "a page has keys");
  const rest = request.sort_order === "DESCEND" ? { range_end: key } : { key: keyAfter(key) };
  const limit = nextPageKeyLimit(kvs, wantedMs / Math.max(1, performance.now() - startMs));
  return { kvs, revision, nextPageRequest: { ...request, ...rest, revision, limit } };
}

/**
 * Returns the key limit for the next page, based on the last page, `kvs`. `timeFactor` is the target duration divided
 * by the last page's duration.
 */
function nextPageKeyLimit(kvs: readonly KeyValue[], timeFactor: number): number {
  const bytes = kvs.reduce((sum, { key, value }) => sum + key.length + value.length, 0);
  const wantedBytes = Math.min(MAX_PAGE_BYTES, Math.max(MIN_PAGE_BYTES, bytes * timeFactor));
  return Math.min(
    MAX_PAGE_KEYS,
    Math.ceil(kvs.length * Math.min(MAX_PAGE_GROWTH_FACTOR, wantedBytes / bytes)),
  );
}
