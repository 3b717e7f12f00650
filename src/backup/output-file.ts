import { randomUUID } from "node:crypto";
import { stat } from "node:fs/promises";
import { dirname } from "node:path";
import { RaftKvError } from "../base/errors.ts";
import { DraftFile } from "../engine/storage/fs/draft-file.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";

/**
 * Writes the chunks to a file. `path` keeps its old content, if any, until the new content is complete and durable. Before
 * that, the new content is in FILE.<random>.tmp, which is removed after a failure. `beforeReplacing` gets the size of
 * the complete content. Errors of `chunks` and of the file system propagate.
 */
export async function writeOutputFile(
  fs: FileSystem,
  path: string,
  chunks: AsyncIterable<Uint8Array | string>,
  beforeReplacing?: (bytes: number) => Promise<void>,
): Promise<void> {
  await requireReplaceable(path);
  const draft = await DraftFile.create(fs, `${path}.${randomUUID().slice(0, 8)}.tmp`);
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

/** Refuses directories, and devices such as /dev/null, which the final rename would replace. */
async function requireReplaceable(path: string): Promise<void> {
  const found = await stat(path).catch(() => null);
  if (found === null || found.isFile()) return;
  throw new RaftKvError("failedPrecondition", `${path} is not a regular file: choose another name`);
}
