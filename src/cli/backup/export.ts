import { randomUUID } from "node:crypto";
import { open, rm } from "node:fs/promises";
import type { ByteString } from "../../base/byte-string.ts";
import { isDamage } from "../../base/errors.ts";
import { ALL_KEYS, type RevisionStore } from "../../engine/kv/store/revision-store.ts";
import { readBackupFile } from "../../engine/storage/backup-file.ts";
import { OsFileSystem } from "../../engine/storage/os-file-system.ts";
import { formatLine } from "./json-lines.ts";

/** How many characters are yielded at a time. */
const PART_LENGTH = 65_536;

/**
 * Yields the keys and values of a snapshot as JSON lines, many at a time. A snapshot is not in the order of its keys, so it is
 * first written to a temporary file in `directory`. Rejects as readBackupFile.
 */
export async function* exportLines(
  chunks: AsyncIterable<Uint8Array>,
  directory: string,
  onKey: () => void = () => {},
): AsyncGenerator<string> {
  const path = `${directory}/raftkv-export-${randomUUID().slice(0, 8)}.tmp`;
  // The file stays readable when it is removed.
  await using backup = await save(path, chunks)
    .then(() => readBackupFile(new OsFileSystem(), path))
    .finally(() => rm(path, { force: true }));
  yield* storeLines(backup.state.store, onKey);
}

async function save(path: string, chunks: AsyncIterable<Uint8Array>): Promise<void> {
  // It has the key that signs tokens.
  await using file = await open(path, "ax", 0o600);
  for await (const chunk of chunks) await file.appendFile(chunk);
}

/** Yields the present keys and values as JSON lines. With `onDamaged`, a key whose value is damaged is left out. */
export async function* storeLines(
  store: RevisionStore,
  onKey: () => void,
  onDamaged?: (key: ByteString) => void,
): AsyncGenerator<string> {
  let lines = "";
  for (const version of store.versionsAt(ALL_KEYS, store.revision)) {
    if (version === null) continue;
    const { key, lease } = version;
    try {
      lines += formatLine({ key, value: version.value, ttl: store.leases.get(lease)?.ttlSeconds ?? null });
      onKey();
    } catch (error) {
      if (onDamaged === undefined || !isDamage(error)) throw error;
      onDamaged(key);
    }
    if (lines.length < PART_LENGTH) continue;
    yield lines;
    lines = "";
  }
  if (lines !== "") yield lines;
}
