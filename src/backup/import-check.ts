/** Reads the whole input of `raftkv import` before the first write, so that a bad record changes nothing. */
import { stat } from "node:fs/promises";
import type { ByteString } from "../base/byte-string.ts";
import { RaftKvError } from "../base/errors.ts";
import type { EtcdClient } from "../client/commands/etcd-client.ts";
import { DEFAULT_MAX_TXN_OPS } from "../engine/kv/commands/admission.ts";
import { MAX_TTL_SECONDS } from "../engine/kv/leases.ts";
import { GRANTED_LEASE_ID_PATTERN } from "../net/wire/lock-queue-key.ts";
import { spoolDirectory } from "./backup-input.ts";
import { SpillFile } from "./batch-file.ts";
import { readImportFile } from "./import-file.ts";
import { LineError, type ImportLine } from "./records.ts";
import { readAndMapCurrentKeys } from "./undo/guarded-writes.ts";

/** Returns the input from its beginning, at each call. */
type ReadInput = () => AsyncIterable<Uint8Array>;

export interface CheckedImport {
  readonly warnings: readonly string[];
  /** The keys whose last record has a lease but no TTL. They are not written, because they would never expire. */
  readonly leasedKeys: ReadonlySet<ByteString>;
  /** The keys that are in the queue of a lock now. They are not written, because a new lease would expire under the holder. */
  readonly lockKeys: ReadonlySet<ByteString>;
  /** The record to write that has the most bytes; null if there is none. */
  readonly largest: ImportLine | null;
  /** Yields the records to write, in order. */
  records(): AsyncIterable<readonly ImportLine[]>;
}

/** Opens a file, or stdin for "-". A pipe can be read only once, so it is copied to a temporary file that `cleanup` closes. */
export async function openImportInput(file: string, cleanup: AsyncDisposableStack): Promise<ReadInput> {
  if (file !== "-" && (await stat(file)).isFile()) return () => Bun.file(file).stream();
  const copy = cleanup.use(await SpillFile.create<Uint8Array>(spoolDirectory()));
  for await (const chunk of (file === "-" ? Bun.stdin : Bun.file(file)).stream()) await copy.append([chunk]);
  return async function* () {
    for await (const chunks of copy.batches()) yield* chunks;
  };
}

/** Checks every record of the input. Rejects with LineError for the first invalid one. */
export async function checkImport(read: ReadInput, etcd: EtcdClient): Promise<CheckedImport> {
  const warnings: string[] = [];
  const leasedKeys = new Set<ByteString>();
  const lockKeys = new Set<ByteString>();
  const possibleLocks: ImportLine[] = [];
  const lookUpLocks = async (): Promise<void> => {
    for (const key of await keysInLockQueues(etcd, possibleLocks.splice(0))) lockKeys.add(key);
  };
  let largest: ImportLine | null = null;
  for await (const lines of readImportFile(read(), (warning) => warnings.push(warning))) {
    for (const line of lines) {
      if (line.key === "")
        throw new LineError(line, 'the field "key" is empty: a key needs at least one byte');
      if ((line.ttl ?? 0) > MAX_TTL_SECONDS)
        throw new LineError(
          line,
          `the field "ttl" is ${line.ttl}: expected at most ${MAX_TTL_SECONDS} seconds`,
        );
      if (line.hasLeaseWithoutTtl === true) {
        leasedKeys.add(line.key);
        continue;
      }
      leasedKeys.delete(line.key);
      if (line.ttl !== null && GRANTED_LEASE_ID_PATTERN.test(lastSegment(line.key))) possibleLocks.push(line);
      if (possibleLocks.length === DEFAULT_MAX_TXN_OPS) await lookUpLocks();
      if (largest === null || sizeOfLine(line) > sizeOfLine(largest)) largest = line;
    }
  }
  await lookUpLocks();
  const isWritten = ({ key, hasLeaseWithoutTtl }: ImportLine): boolean =>
    hasLeaseWithoutTtl !== true && !leasedKeys.has(key) && !lockKeys.has(key);
  return {
    warnings,
    leasedKeys,
    lockKeys,
    largest: largest !== null && isWritten(largest) ? largest : null,
    async *records() {
      for await (const lines of readImportFile(read(), () => {})) yield lines.filter(isWritten);
    },
  };
}

/** Resolves to the keys that exist with the lease that they are named after. */
async function keysInLockQueues(
  etcd: EtcdClient,
  lines: readonly ImportLine[],
): Promise<readonly ByteString[]> {
  if (lines.length === 0) return [];
  try {
    const found = await readAndMapCurrentKeys(etcd, lines, ({ key }, present) =>
      present?.lease.toString(16) === lastSegment(key) ? [key] : [],
    );
    return found.flat();
  } catch (error) {
    // An import needs only the permission to write.
    if (error instanceof RaftKvError && error.code === "permissionDenied") return [];
    throw error;
  }
}

function lastSegment(key: ByteString): string {
  return key.slice(key.lastIndexOf("/") + 1);
}

export function sizeOfLine({ key, value }: ImportLine): number {
  return key.length + value.length;
}
