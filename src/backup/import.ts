import { RaftKvError } from "../base/errors.ts";
import { textOf } from "../base/byte-string.ts";
import type { EtcdClient } from "../client/etcd-client.ts";
import type { FrontendClient } from "../client/frontend-client.ts";
import { MAX_ETCD_REQUEST_BYTES, refusedWrite, type TextLimits } from "../net/wire/arguments.ts";
import { encodeWrite, splitWrite } from "../engine/kv/commands/write-codec.ts";
import { LineError, type Line, type RecordPlace } from "./records.ts";

export interface ImportTarget {
  readonly frontend: FrontendClient;
  readonly etcd: EtcdClient;
}

/** Lines that one call writes. */
interface LineBatch {
  /** PutMany takes text without a lease. The rest goes into a smaller transaction. */
  readonly isPlain: boolean;
  /** All keys get one new lease; null: none. */
  readonly ttl: number | null;
  readonly keys: Set<string>;
  readonly places: RecordPlace[];
  readonly writes: Buffer[];
  bytes: number;
}

/** A line with a larger value is a batch by itself. */
const MAX_BATCH_BYTES = 256 * 1024;
const MAX_BATCH_LINES = 1024;
/** The limit of etcd. */
const MAX_OPERATIONS = 128;

/** Of PutMany, as in config.ini. Only the servers know their own. */
const DEFAULT_LIMITS: TextLimits = { maxKeyBytes: 4096, maxValueBytes: 1024 * 1024 };

const MAX_IN_FLIGHT = 4;

/** The pause before an overloaded cluster is asked again. */
const OVERLOADED_PAUSE_MS = 100;

/**
 * Writes the keys and values of `records` to the cluster. The last line for a key counts: batches that are in
 * flight together may take effect in any order, so they never have a key in common. `onImported` receives the number of
 * lines written so far. Rejects with RaftKvError, and with LineError when one line is the reason, after all calls have
 * ended.
 */
export async function importLines(
  records: AsyncIterable<readonly Line[]>,
  target: ImportTarget,
  timeoutMs: number,
  onImported: (lines: number) => void,
): Promise<void> {
  let imported = 0;
  const inFlight = new Map<LineBatch, Promise<void>>();
  const errors: unknown[] = [];
  const send = async (batch: LineBatch): Promise<void> => {
    try {
      await putBatch(batch, target, timeoutMs);
      imported += batch.writes.length;
      onImported(imported);
    } catch (error) {
      errors.push(error);
    }
    inFlight.delete(batch);
  };
  const mustWait = ({ keys }: LineBatch): boolean =>
    inFlight.size === MAX_IN_FLIGHT || [...inFlight.keys()].some((other) => !other.keys.isDisjointFrom(keys));
  try {
    for await (const batch of batchesOf(records)) {
      while (mustWait(batch)) await Promise.race(inFlight.values());
      if (errors.length > 0) break;
      inFlight.set(batch, send(batch));
    }
  } finally {
    await Promise.all(inFlight.values());
  }
  if (errors.length > 0) throw errors[0];
}

/** Yields all lines before a bad one, and then throws its LineError. */
async function* batchesOf(records: AsyncIterable<readonly Line[]>): AsyncGenerator<LineBatch> {
  let batch: LineBatch | null = null;
  try {
    for await (const lines of records) {
      for (const line of lines) {
        const { key, ttl } = line;
        const isPlain = isForPutMany(line);
        const bytes = encodeWrite(line);
        if (batch !== null && !hasRoom(batch, { isPlain, ttl, key, bytes: bytes.length })) {
          yield batch;
          batch = null;
        }
        batch ??= { isPlain, ttl, keys: new Set(), places: [], writes: [], bytes: 0 };
        batch.keys.add(key);
        batch.places.push(line);
        batch.writes.push(bytes);
        batch.bytes += bytes.length;
      }
    }
  } catch (error) {
    if (batch !== null) yield batch;
    throw error;
  }
  if (batch !== null) yield batch;
}

function isForPutMany({ key, value, ttl }: Line): boolean {
  if (ttl !== null || textOf(key) === null || textOf(value) === null) return false;
  // Clients of etcd can exceed the default limits of PutMany. Raised limits can exceed that of etcd.
  const fits = key.length <= DEFAULT_LIMITS.maxKeyBytes && value.length <= DEFAULT_LIMITS.maxValueBytes;
  return fits || encodeWrite({ key, value }).length > MAX_ETCD_REQUEST_BYTES;
}

function hasRoom(
  batch: LineBatch,
  { isPlain, ttl, key, bytes }: Pick<LineBatch, "isPlain" | "ttl" | "bytes"> & { readonly key: string },
): boolean {
  if (batch.isPlain !== isPlain || batch.ttl !== ttl) return false;
  if (batch.bytes + bytes > MAX_BATCH_BYTES) return false;
  if (batch.isPlain) return batch.writes.length < MAX_BATCH_LINES;
  // A transaction sets each key once.
  return batch.writes.length < MAX_OPERATIONS && !batch.keys.has(key);
}

/** Resolves when the batch is committed. Repeats the call while the cluster is overloaded, for up to `timeoutMs`. */
async function putBatch(batch: LineBatch, target: ImportTarget, timeoutMs: number): Promise<void> {
  const deadlineMs = performance.now() + timeoutMs;
  for (;;) {
    try {
      await sendBatch(batch, target);
      return;
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      if (error.code !== "overloaded" || performance.now() > deadlineMs) throw located(error, batch);
    }
    await Bun.sleep(OVERLOADED_PAUSE_MS);
  }
}

async function sendBatch(
  { isPlain, ttl, writes }: LineBatch,
  { frontend, etcd }: ImportTarget,
): Promise<void> {
  if (isPlain) {
    await frontend.call("PutMany", { writes });
    return;
  }
  const lease = ttl === null ? {} : { lease: (await etcd.call("Lease/LeaseGrant", { TTL: ttl })).ID };
  const puts = writes.map((write) => ({ ...splitWrite(write), ...lease }));
  const [first] = puts;
  // The largest put does not fit into a transaction.
  if (first !== undefined && puts.length === 1) await etcd.call("KV/Put", first);
  else await etcd.call("KV/Txn", { success: puts.map((put) => ({ request_put: put })) });
}

/** The cluster names a bad write by its position in the batch. Returns an error that names its line instead. */
function located(error: RaftKvError, { places }: LineBatch): RaftKvError {
  const position = error.code === "invalidArgument" ? refusedWrite(error.message) : null;
  const place = position === null ? undefined : places[position - 1];
  if (place === undefined) return error;
  return new LineError(place, error.message.replace(/^.*write \d+ of the batch: /, ""));
}
