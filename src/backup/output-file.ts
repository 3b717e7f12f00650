import { randomUUID } from "node:crypto";
import { stat } from "node:fs/promises";
import { dirname } from "node:path";
import { RaftKvError } from "../base/errors.ts";
import { TempFileWriter } from "../engine/storage/fs/draft-file.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";

/**
 * Replaces the file at `path` atomically and durably. The chunks are first written to `draftPath`, which is
 * removed on failure. `beforeReplacing` is called with the final size just before the rename. Errors from `chunks` and
 * the file system propagate.
 */
export async function writeOutputFile(
  fs: FileSystem,
  path: string,
  chunks: AsyncIterable<Uint8Array | string> | Iterable<Uint8Array>,
  beforeReplacing?: (bytes: number) => Promise<void>,
  draftPath: string = `${path}.${randomUUID().slice(0, 8)}.tmp`,
): Promise<void> {
  await requireRegularFileOrAbsent(path);
  const draft = await TempFileWriter.create(fs, draftPath);
  try {
    for await (const chunk of chunks) await draft.append(chunk);
    const { size } = draft;
    await draft.finish();
    await beforeReplacing?.(size);
    await fs.rename(draft.path, path);
    await fs.syncDirectory(dirname(path));
  } catch (error) {
    await draft.abandon().catch(() => {});
    throw error;
  }
}

/**
 * Rejects if `path` exists and is not a regular file. Renaming the output into place would otherwise replace a device
 * such as /dev/null.
 */
async function requireRegularFileOrAbsent(path: string): Promise<void> {
  const found = await stat(path).catch(() => null);
  if (found === null || found.isFile()) return;
  throw new RaftKvError("failedPrecondition", `${path} is not a regular file: choose another name`);
}
