import type { ByteString } from "../base/byte-string.ts";
import { isCorruptionError, RaftKvError } from "../base/errors.ts";
import { NO_LEASE } from "../engine/kv/key-version.ts";
import { FULL_KEY_RANGE, type RevisionStore } from "../engine/kv/store/revision-store.ts";
import { OsFileSystem } from "../engine/storage/fs/os-file-system.ts";
import { spoolToTemporaryFile } from "./backup-input.ts";
import { formatLine } from "./json-lines.ts";
import { openSnapshotKeyReader, type LiveKeyInSnapshot } from "./present-keys.ts";
import type { KeysQuery, RevisionHistorySource } from "./undo/history-source.ts";

/**
 * Yields the keys and values of a snapshot as JSON lines, in key order. The snapshot is not sorted by key, so it is
 * first written to a temporary file in `directory`. Rejects with the same errors as `readBackupFile`.
 */
export async function* exportSnapshotAsJsonLines(
  chunks: AsyncIterable<Uint8Array>,
  directory: string,
  onKey: () => void = () => {},
): AsyncGenerator<string> {
  const file = await spoolToTemporaryFile(chunks, directory);
  // The open file stays readable after it is unlinked.
  await using keys = await openSnapshotKeyReader(new OsFileSystem(), file.path, directory).finally(() =>
    file[Symbol.asyncDispose](),
  );
  for await (const page of keys.pages(FULL_KEY_RANGE)) {
    for (const key of page) {
      yield formatKeyAsJsonLine(keys.snapshotMetadata.state.store, key);
      onKey();
    }
  }
}

/** Yields the present keys and values as JSON lines. A key whose value is damaged is left out. */
export function* exportStoreAsJsonLines(
  store: RevisionStore,
  onKey: () => void,
  onDamaged: (key: ByteString) => void,
): Generator<string> {
  for (const version of store.versionsAt(FULL_KEY_RANGE, store.revision)) {
    if (version === null) continue;
    try {
      yield formatKeyAsJsonLine(store, version);
      onKey();
    } catch (error) {
      if (!isCorruptionError(error)) throw error;
      onDamaged(version.key);
    }
  }
}

function formatKeyAsJsonLine({ leases }: RevisionStore, { key, value, lease }: LiveKeyInSnapshot): string {
  return formatLine({ key, value, ttl: leases.get(lease)?.ttlSeconds ?? null });
}

/**
 * A key's lease may have ended since the exported revision, and its TTL may no longer be known. The key gets this
 * TTL instead. Without a TTL, an import would make the key permanent.
 */
const LEASE_TTL_IF_UNKNOWN_SECONDS = 1;

/** Yields the keys and values of one revision as JSON lines. Rejects with RaftKvError. */
export async function* exportRevisionAsJsonLines(
  past: RevisionHistorySource,
  query: KeysQuery,
  signal: AbortSignal,
  onKey: () => void,
): AsyncGenerator<string> {
  for await (const page of past.keys(query)) {
    const ttls = new Map<bigint, number | null>([[NO_LEASE, null]]);
    for (const { key, value, lease } of page) {
      if (signal.aborted) throw new RaftKvError("unavailable", "interrupted");
      if (!ttls.has(lease))
        ttls.set(
          lease,
          (await past.grantedTtlSeconds(lease, query.revision ?? 0)) ?? LEASE_TTL_IF_UNKNOWN_SECONDS,
        );
      yield formatLine({ key, value, ttl: ttls.get(lease) ?? null });
      onKey();
    }
  }
}
