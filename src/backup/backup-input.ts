import { randomUUID } from "node:crypto";
import { open, rm } from "node:fs/promises";

/** A file that can be read at any offset. Disposing removes it if it is temporary. */
export interface InputFile extends AsyncDisposable {
  readonly path: string;
}

/** Returns the directory for a temporary copy of a snapshot. The default avoids /tmp, which is often in memory. */
export function spoolDirectory(): string {
  return process.env["TMPDIR"] || "/var/tmp";
}

/** Resolves to `file`, or for "-" to a temporary copy of stdin. */
export async function useFileOrSpoolStdin(file: string): Promise<InputFile> {
  if (file === "-") return spoolToTemporaryFile(Bun.stdin.stream(), spoolDirectory());
  return { path: file, [Symbol.asyncDispose]: async () => {} };
}

/** Writes the chunks to a temporary file in `directory`. A failure leaves no file. */
export async function spoolToTemporaryFile(
  chunks: AsyncIterable<Uint8Array>,
  directory: string,
): Promise<InputFile> {
  const path = `${directory}/raftkv-snapshot-${randomUUID().slice(0, 8)}.tmp`;
  const remove = (): Promise<void> => rm(path, { force: true });
  // Only the owner may read the file, because a snapshot contains all values, and the hashes of passwords.
  await using file = await open(path, "ax", 0o600);
  try {
    for await (const chunk of chunks) await file.appendFile(chunk);
  } catch (error) {
    await remove();
    throw error;
  }
  return { path, [Symbol.asyncDispose]: remove };
}
