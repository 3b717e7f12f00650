/** Lists the zod functions that RaftKV uses, so that the bundler can drop the rest. Only lazy-shape.ts loads this file. */
import { z } from "zod";

export const builders = {
  array: z.array,
  boolean: z.boolean,
  discriminatedUnion: z.discriminatedUnion,
  enum: z.enum,
  int: z.int,
  literal: z.literal,
  looseObject: z.looseObject,
  number: z.number,
  object: z.object,
  record: z.record,
  strictObject: z.strictObject,
  string: z.string,
  union: z.union,
  unknown: z.unknown,
};
