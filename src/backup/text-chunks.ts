import { collectGarbageIfDue } from "./garbage.ts";

/** The size of an output chunk, which matches the capacity of a pipe. */
const CHUNK_LENGTH = 65_536;

/** Output as a sequence of small strings, such as lines. The strings are generated only as fast as they are consumed. */
export type TextParts = AsyncIterable<string> | Iterable<string>;

/**
 * Joins small strings into chunks, to avoid a system call for each line. If `parts` throws, the buffered text is
 * yielded first.
 */
export async function* joinIntoTextChunks(parts: TextParts): AsyncGenerator<string> {
  let chunk = "";
  try {
    for await (const part of parts) {
      chunk += part;
      if (chunk.length < CHUNK_LENGTH) continue;
      yield chunk;
      collectGarbageIfDue(chunk.length);
      chunk = "";
    }
  } catch (error) {
    if (chunk !== "") yield chunk;
    throw error;
  }
  if (chunk !== "") yield chunk;
}
