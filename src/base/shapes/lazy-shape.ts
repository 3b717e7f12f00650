/** Loads zod and builds each schema at its first use. Doing so at startup would delay the many processes that need no schema. */
import type { z } from "zod";
import type { builders } from "./builders.ts";

type ZodBuilders = typeof builders;

/** The type that a lazily built zod schema parses to. */
export type InferShape<Shape extends () => z.ZodType> = z.infer<ReturnType<Shape>>;

export function zod(): ZodBuilders {
  return (require("./builders.ts") as { readonly builders: ZodBuilders }).builders;
}

export function lazyZodSchema<Shape extends z.ZodType>(build: (z: ZodBuilders) => Shape): () => Shape {
  let shape: Shape | undefined;
  return () => (shape ??= build(zod()));
}
