import { countGarbage } from "./garbage.ts";

/** What a pipe holds. */
const CHUNK_LENGTH = 65_536;

/** Output that is made while it is written, such as lines. No part is made before the earlier chunks are taken. */
export type TextParts = AsyncIterable<string> | Iterable<string>;

/** Joins the parts into chunks, because a write costs more than a line. If `parts` throws, the text before the error comes first. */
export async function* inChunks(parts: TextParts): AsyncGenerator<string> {
  let chunk = "";
  try {
    for await (const part of parts) {
      chunk += part;
      if (chunk.length < CHUNK_LENGTH) continue;
      yield chunk;
      countGarbage(chunk.length);
      chunk = "";
    }
  } catch (error) {
    if (chunk !== "") yield chunk;
    throw error;
  }
  if (chunk !== "") yield chunk;
}
