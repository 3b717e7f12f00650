/** Relates a part of the stored JSON to what the function of an update has seen of it. */
import type { JsonNode } from "./tree.ts";

export interface Origin {
  readonly stored: JsonNode;
  /** The part as the function has got it. Undefined if the schema has stripped or renamed it. */
  readonly seen: JsonNode | undefined;
}

/** Returns the origin of a field or an element. Returns undefined if it is not stored, or if the schema has shifted it. */
export function childOrigin(origin: Origin, name: string): Origin | undefined {
  const stored = origin.stored.children.get(name);
  if (stored === undefined || (origin.stored.kind === "array" && !hasSameShape(origin))) return undefined;
  return { stored, seen: origin.seen?.children.get(name) };
}

/** Returns whether the function has seen a container of the same kind, and for an array, of the same length. */
export function hasSameShape({ stored, seen }: Origin): boolean {
  return (
    stored.kind === seen?.kind && (stored.kind !== "array" || stored.children.size === seen.children.size)
  );
}

/** Returns whether the schema has stripped or changed something that is stored. The rounding of numbers does not count. */
export function hidesContent(origin: Origin): boolean {
  const { stored, seen } = origin;
  if (stored.text === seen?.text) return false;
  if (!hasSameShape(origin)) return true;
  if (stored.kind === "leaf") return JSON.stringify(JSON.parse(stored.text)) !== seen?.text;
  return [...stored.children].some(([name, child]) =>
    hidesContent({ stored: child, seen: seen?.children.get(name) }),
  );
}
