import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { ALL_KEYS } from "../../engine/kv/store/revision-store.ts";
import { readBackupFile } from "../../engine/storage/backup-file.ts";
import { OsFileSystem } from "../../engine/storage/os-file-system.ts";
import { formatLine } from "./json-lines.ts";

/** How many characters are yielded at a time. */
const PART_LENGTH = 65_536;

/** Yields the keys and values of a snapshot as JSON lines, many at a time. Rejects as readBackupFile. */
export async function* exportLines(
  chunks: AsyncIterable<Uint8Array>,
  onKey: () => void = () => {},
): AsyncGenerator<string> {
  const directory = await mkdtemp(`${tmpdir()}/raftkv-export-`);
  const path = `${directory}/snapshot`;
  // The file stays readable when it is removed.
  await using backup = await writeFile(path, chunks)
    .then(() => readBackupFile(new OsFileSystem(), path))
    .finally(() => rm(directory, { recursive: true }));
  const { store } = backup.state;
  let lines = "";
  for (const version of store.versionsAt(ALL_KEYS, store.revision)) {
    if (version === null) continue;
    const { key, value, lease } = version;
    onKey();
    lines += formatLine({ key, value, ttl: store.leases.get(lease)?.ttlSeconds ?? null });
    if (lines.length < PART_LENGTH) continue;
    yield lines;
    lines = "";
  }
  if (lines !== "") yield lines;
}
