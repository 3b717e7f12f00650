import { decodeUtf8OrNull } from "../base/byte-string.ts";
import { RaftKvError } from "../base/errors.ts";
import type { EtcdClient } from "../client/commands/etcd-client.ts";
import type { FrontendClient } from "../client/commands/frontend-client.ts";
import { encodeWrite } from "../engine/kv/commands/write-codec.ts";
import { MAX_RESPONSE_BYTES_KEPT_FOR_RETRY } from "../engine/kv/log-rules.ts";
import { collectGarbageIfDue } from "./garbage.ts";
import { sizeOfLine, type CheckedImport } from "./import-check.ts";
import type { LivingLeases } from "./living-leases.ts";
import { LineError, type ImportLine } from "./records.ts";

interface Clients {
  readonly etcd: EtcdClient;
  readonly frontend: FrontendClient;
  readonly leases: LivingLeases;
}

/** The lines of an import file that are written in one RPC. */
interface LineBatch {
  /** Whether all keys and values are text and no key needs a lease. PutMany is faster than a transaction. */
  readonly canUsePutMany: boolean;
  /** The TTL of the one new lease that all keys of the batch share; null for no lease. */
  readonly leaseTtlSeconds: number | null;
  readonly keys: Set<string>;
  readonly lines: ImportLine[];
  bytes: number;
}

/** The size limit of the keys and values in one write call. A line that exceeds the limit by itself gets its own call. */
const MAX_BATCH_BYTES = 256 * 1024;

const MAX_LINES_PER_PUT_MANY = 1024;
/** Keeps a transaction's response (up to 15 bytes per put) small enough to be cached for a retry after a leader change. */
const MAX_LINES_PER_TRANSACTION = MAX_RESPONSE_BYTES_KEPT_FOR_RETRY / 16;

const MAX_BATCHES_IN_FLIGHT = 4;

/** The pause before an overloaded cluster is asked again. */
const OVERLOAD_RETRY_DELAY_MS = 100;

/**
 * Writes the records to the cluster, and reports the number of lines written so far to `onImported`.
 *
 * If a key occurs twice, its last line wins. Concurrent batches may be applied in any order, so a batch waits while an
 * in-flight batch has one of its keys.
 *
 * Keys that another client holds with a lease are skipped. They are looked up just before each write.
 *
 * Only the cluster knows its size limit. So a large line is written first: if the cluster refuses it, nothing has changed.
 *
 * On failure, waits for all in-flight calls. Then rejects with LineError if one line was the cause, or else with
 * RaftKvError.
 */
export async function importLines(
  { records, largest }: CheckedImport,
  clients: Clients,
  timeoutMs: number,
  onImported: (lines: number) => void,
): Promise<void> {
  let imported = 0;
  const inFlight = new Map<LineBatch, Promise<void>>();
  const errors: unknown[] = [];
  const put = async (lines: readonly ImportLine[], isPlain: boolean): Promise<void> => {
    try {
      await retryWhileOverloaded(async () => {
        const free = await clients.leases.withoutHeldKeys(lines);
        if (free.length > 0) await importLinesAtomically(free, isPlain, clients);
        onImported((imported += free.length));
      }, timeoutMs);
    } catch (error) {
      const [first, second] = lines;
      if (!(error instanceof RaftKvError) || error.code !== "invalidArgument" || first === undefined)
        throw error;
      if (second === undefined) throw new LineError(first, error.message);
      // Split the batch, to fit a cluster with lower limits or to isolate the line that it refuses.
      await put(lines.slice(0, lines.length >> 1), isPlain);
      await put(lines.slice(lines.length >> 1), isPlain);
    }
  };
  const send = async (batch: LineBatch): Promise<void> => {
    try {
      await put(batch.lines, batch.canUsePutMany);
    } catch (error) {
      errors.push(error);
    }
    inFlight.delete(batch);
    collectGarbageIfDue(batch.bytes);
  };
  const mustWait = ({ keys }: LineBatch): boolean =>
    inFlight.size === MAX_BATCHES_IN_FLIGHT ||
    [...inFlight.keys()].some((other) => !other.keys.isDisjointFrom(keys));
  const isLarge = largest !== null && sizeOfLine(largest) > MAX_BATCH_BYTES;
  if (isLarge) await put([largest], false);
  try {
    for await (const batch of groupIntoBatches(isLarge ? linesLeftAfter(largest, records()) : records())) {
      while (mustWait(batch)) await Promise.race(inFlight.values());
      if (errors.length > 0) break;
      inFlight.set(batch, send(batch));
    }
  } finally {
    await Promise.all(inFlight.values());
  }
  if (errors.length > 0) throw errors[0];
}

/** Yields the lines without `written`, and without the earlier lines of its key, which must not overwrite it. */
async function* linesLeftAfter(
  written: ImportLine,
  records: AsyncIterable<readonly ImportLine[]>,
): AsyncGenerator<readonly ImportLine[]> {
  let hasPassed = false;
  for await (const lines of records) {
    const left: ImportLine[] = [];
    for (const line of lines) {
      if (hasPassed || line.key !== written.key) left.push(line);
      else hasPassed = line.value === written.value && line.ttl === written.ttl;
    }
    yield left;
  }
}

async function* groupIntoBatches(records: AsyncIterable<readonly ImportLine[]>): AsyncGenerator<LineBatch> {
  let batch: LineBatch | null = null;
  for await (const lines of records) {
    for (const line of lines) {
      const bytes = sizeOfLine(line);
      const isPlain =
        line.ttl === null && decodeUtf8OrNull(line.key) !== null && decodeUtf8OrNull(line.value) !== null;
      if (batch !== null && (batch.canUsePutMany !== isPlain || !fitsInBatch(batch, line, bytes))) {
        yield batch;
        batch = null;
      }
      batch ??= { canUsePutMany: isPlain, leaseTtlSeconds: line.ttl, keys: new Set(), lines: [], bytes: 0 };
      batch.keys.add(line.key);
      batch.lines.push(line);
      batch.bytes += bytes;
    }
  }
  if (batch !== null) yield batch;
}

function fitsInBatch(batch: LineBatch, { ttl }: ImportLine, bytes: number): boolean {
  const maxLines = batch.canUsePutMany ? MAX_LINES_PER_PUT_MANY : MAX_LINES_PER_TRANSACTION;
  return (
    batch.leaseTtlSeconds === ttl && batch.bytes + bytes <= MAX_BATCH_BYTES && batch.lines.length < maxLines
  );
}

/** Repeats `call` while the cluster is overloaded, for up to `timeoutMs`. */
async function retryWhileOverloaded(call: () => Promise<void>, timeoutMs: number): Promise<void> {
  const deadlineMs = performance.now() + timeoutMs;
  for (;;) {
    try {
      return await call();
    } catch (error) {
      const isOverloaded = error instanceof RaftKvError && error.code === "overloaded";
      if (!isOverloaded || performance.now() > deadlineMs) throw error;
    }
    await Bun.sleep(OVERLOAD_RETRY_DELAY_MS);
  }
}

/**
 * Writes all `lines` in one atomic call. They must all have the same TTL. A single line is sent as a plain Put, so only
 * Put's size limit applies to it.
 */
async function importLinesAtomically(
  lines: readonly ImportLine[],
  isPlain: boolean,
  { etcd, frontend, leases }: Clients,
): Promise<void> {
  if (isPlain && lines.length > 1)
    return void (await frontend.call("PutMany", { writes: lines.map(encodeWrite) }));
  const ttl = lines[0]?.ttl ?? null;
  const lease = ttl === null ? {} : { lease: (await etcd.call("Lease/LeaseGrant", { TTL: ttl })).ID };
  if (lease.lease !== undefined) leases.ownLeases.add(BigInt(lease.lease));
  // Keep only the last value of each key, because a transaction rejects duplicate keys.
  const values = new Map(lines.map(({ key, value }) => [key, value]));
  const puts = Array.from(values, ([key, value]) => ({
    key: Buffer.from(key, "latin1"),
    value: Buffer.from(value, "latin1"),
    ...lease,
  }));
  const [first] = puts;
  // Send a single key as a Put, because the largest allowed value does not fit in a transaction.
  if (first !== undefined && puts.length === 1) await etcd.call("KV/Put", first);
  else await etcd.call("KV/Txn", { success: puts.map((put) => ({ request_put: put })) });
}
