/**
 * Reads a member's files for a rebuild. The files are read straight from disk, so a member that is too damaged to start
 * can still supply them to its peers.
 */
import { RaftKvError, nullIfRaftKvError } from "../../../base/errors.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { isServerDataFile, type ServerPaths, STATE_COPY_FILE } from "../server-files.ts";
import { decodeStateFileOrNull, isStateOlderThanItsCopy, type StateFileContent } from "../state-file.ts";

/** The name by which the state file is requested from a `FileChunkReader`. */
export const STATE_FILE_NAME_FOR_CHUNK_READER = "state";
/**
 * The name of a virtual file. While a member is starting from a copied directory, its peers read this file to learn
 * where the copy's log ends.
 */
export const LAST_LOG_POSITION_PSEUDO_FILE = "copy-end";
/** A chunk of this size takes two seconds on a 1 Mbit/s link. */
export const CHUNK_BYTES = 256 * 1024;

/**
 * Reads one chunk of a member's file, starting at `offset`. A short chunk marks the end of the file, and a missing file
 * reads as empty. Rejects with RaftKvError.
 */
export interface FileChunkReader {
  (name: string, offset: number): Promise<Uint8Array>;
  /** Returns how many chunks are worth requesting at once. The default is one. */
  readonly maxChunksInFlight?: () => number;
}

export function localFileChunkReader(fs: FileSystem, { stateFile, directory }: ServerPaths): FileChunkReader {
  return async (name, offset) => {
    if (name !== STATE_FILE_NAME_FOR_CHUNK_READER && name !== STATE_COPY_FILE && !isServerDataFile(name))
      throw new RaftKvError("invalidArgument", `${JSON.stringify(name)} is no file of a member`);
    const file = await fs.openRead(
      name === STATE_FILE_NAME_FOR_CHUNK_READER ? stateFile : `${directory}/${name}`,
    );
    return file === null ? new Uint8Array() : file.read(offset, CHUNK_BYTES).finally(() => file.close());
  };
}

/** Resolves to the first `maxBytes` of a file, or to as many as can be read. */
export async function readFileAsFarAsPossible(
  source: FileChunkReader,
  name: string,
  maxBytes = Infinity,
): Promise<Buffer> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  try {
    for await (const chunk of readSourceChunks(source, name, maxBytes)) {
      chunks.push(chunk);
      size += chunk.length;
    }
  } catch (error) {
    nullIfRaftKvError(error);
  }
  return Buffer.concat(chunks, Math.min(size, maxBytes));
}

/**
 * Reads the state file and its copy, and resolves to whichever is newer. Resolves to null if neither is intact, or if
 * `source` fails.
 */
export async function readNewestStateFile(source: FileChunkReader): Promise<StateFileContent | null> {
  const readBoth = async (): Promise<StateFileContent | null> => {
    const state = await readStateFileIfIntact(source, STATE_FILE_NAME_FOR_CHUNK_READER);
    const copy = await readStateFileIfIntact(source, STATE_COPY_FILE);
    return state === null || isStateOlderThanItsCopy(state, copy) ? copy : state;
  };
  return readBoth().catch(nullIfRaftKvError);
}

/** Reads the state file or its copy. Resolves to null if it is missing or damaged. */
export async function readStateFileIfIntact(
  source: FileChunkReader,
  name: string,
): Promise<StateFileContent | null> {
  return decodeStateFileOrNull(name, await readWholeFile(source, name));
}

export async function readWholeFile(source: FileChunkReader, name: string): Promise<Buffer> {
  return Buffer.concat(await Array.fromAsync(readSourceChunks(source, name)));
}

/** Yields a file in chunks, up to its end or the chunk that reaches `maxBytes`. Errors of `source` are passed on. */
export async function* readSourceChunks(
  source: FileChunkReader,
  name: string,
  maxBytes: number = Infinity,
): AsyncGenerator<Uint8Array> {
  const requested: Promise<Uint8Array>[] = [];
  // Most files have one chunk, so the requests in flight grow only with the chunks that have arrived.
  for (let offset = 0, count = 1; ; count += 1) {
    const maxInFlight = Math.min(count, source.maxChunksInFlight?.() ?? 1);
    for (; requested.length < maxInFlight && offset < maxBytes; offset += CHUNK_BYTES) {
      const request = source(name, offset);
      // The request is never awaited if an earlier chunk fails or ends the file.
      request.catch(() => null);
      requested.push(request);
    }
    const chunk = await requested.shift();
    if (chunk === undefined) return;
    yield chunk;
    if (chunk.length < CHUNK_BYTES) return;
  }
}
