/**
 * Applies the changes of an update's function to the stored JSON, so that everything else stays as it is stored. The
 * function does not see that JSON: numbers are rounded, and a schema strips, coerces and adds fields.
 *
 *   stored    {"n":1,"amount":1.000000000000000001,"owner":"bob"}
 *   seen      {"n":1,"amount":1,"retries":3}
 *   written   {"n":2,"amount":1,"retries":3}
 *   merged    {"n":2,"amount":1.000000000000000001,"owner":"bob"}
 *
 * Each written part is traced to its origin: an object by its identity, a copy by its place, and an element of an array
 * as elements.ts describes. If a part with hidden content cannot be traced, the merge throws.
 */
import { matchElements, untraceableError } from "./elements.ts";
import { childOrigin, hidesContent, type Origin } from "./origin.ts";
import { containerOf, isRounded, type JsonNode } from "./tree.ts";

/** A part of the function's result, as a JavaScript value and as JSON. */
export interface Written {
  readonly value: unknown;
  readonly node: JsonNode;
}

/** The origin of each object that the function has got. */
export type OriginsByIdentity = Map<unknown, Origin>;

/** Records the objects in `value`. Call it before the function runs, which may change them. */
export function recordOrigins(origins: OriginsByIdentity, value: unknown, origin: Origin): void {
  if (typeof value !== "object" || value === null) return;
  origins.set(value, origin);
  for (const name of origin.seen?.children.keys() ?? []) {
    const child = childOrigin(origin, name);
    if (child !== undefined) recordOrigins(origins, Reflect.get(value, name), child);
  }
}

/** One merge of all values of an update, because the function can move a part from one key to another. */
export class JsonMerge {
  readonly #origins: OriginsByIdentity;
  readonly #writesDefaults: boolean;
  /** The stored parts that are in the result, either unchanged or with changes. */
  readonly #used = new Map<JsonNode, "unchanged" | "changed">();
  /** The marks of all leaves that do not come from the stored JSON. */
  readonly #newMarks = new Set<string>();

  /** With `writesDefaults`, the result also has the fields that only the schema has added. */
  constructor(origins: OriginsByIdentity, writesDefaults: boolean) {
    this.#origins = origins;
    this.#writesDefaults = writesDefaults;
  }

  /** Returns the JSON to store for each key. A key that does not exist has no origin. Throws Error. */
  run(roots: readonly (Origin | undefined)[], values: readonly Written[]): readonly string[] {
    const merged = values.map((written, at) => this.#merge(written, roots[at], "").text);
    for (const root of roots) if (root !== undefined) this.#refuseIfCopied(root, "");
    return merged;
  }

  #merge(written: Written, atPlace: Origin | undefined, name: string): JsonNode {
    const { node } = written;
    const traced = this.#origins.get(written.value) ?? atPlace;
    if (traced !== undefined && this.#isUnchanged(node, traced)) {
      this.#used.set(traced.stored, "unchanged");
      return traced.stored;
    }
    if (node.kind === "leaf") {
      this.#newMarks.add(node.text).add(fieldMark(name, node));
      return node;
    }
    const origin = traced?.stored.kind === node.kind ? traced : undefined;
    if (origin !== undefined) this.#used.set(origin.stored, "changed");
    return node.kind === "array"
      ? this.#mergeArray(written, origin, name)
      : this.#mergeObject(written, origin);
  }

  #isUnchanged({ kind, text }: JsonNode, { stored, seen }: Origin): boolean {
    if (kind !== "leaf" && this.#writesDefaults) return false;
    return text === (seen?.text ?? JSON.stringify(JSON.parse(stored.text)));
  }

  #mergeObject({ value, node }: Written, origin: Origin | undefined): JsonNode {
    const fields = new Map<string, JsonNode>();
    for (const [name, child] of node.children) {
      const atPlace = origin && childOrigin(origin, name);
      const isDefault = atPlace === undefined && origin?.seen?.children.get(name)?.text === child.text;
      if (isDefault && !this.#writesDefaults) continue;
      fields.set(name, this.#merge({ value: Object(value)[name], node: child }, atPlace, name));
    }
    for (const [name, child] of origin?.stored.children ?? [])
      if (!node.children.has(name) && origin?.seen?.children.has(name) !== true) fields.set(name, child);
    return containerOf("object", fields);
  }

  #mergeArray({ value, node }: Written, origin: Origin | undefined, name: string): JsonNode {
    const elements = Array.from(node.children, ([at, child]) => ({ value: Object(value)[at], node: child }));
    const known = elements.map((each) => ({ node: each.node, origin: this.#origins.get(each.value) }));
    const origins = origin === undefined ? [] : matchElements(origin, known, name);
    const merged = elements.map((each, at) => [String(at), this.#merge(each, origins[at], "")] as const);
    return containerOf("array", new Map(merged));
  }

  /** Throws if a part with hidden content is not in the result, but something new looks like a copy of it. */
  #refuseIfCopied(origin: Origin, name: string): void {
    const { stored, seen } = origin;
    const use = this.#used.get(stored);
    if (use === "unchanged" || seen === undefined) return;
    if (use === undefined && isRounded(stored) && this.#newMarks.has(seen.text))
      throw new Error(
        `a number cannot hold ${stored.text}, which the function has moved: use \`update\` on the text`,
      );
    if (use === undefined && this.#hasNewLookalike(seen) && hidesContent(origin))
      throw untraceableError(name);
    for (const childName of stored.children.keys()) {
      const child = childOrigin(origin, childName);
      if (child !== undefined) this.#refuseIfCopied(child, stored.kind === "array" ? name : childName);
    }
  }

  #hasNewLookalike({ kind, children }: JsonNode): boolean {
    return (
      kind === "object" && [...children].some(([name, child]) => this.#newMarks.has(fieldMark(name, child)))
    );
  }
}

function fieldMark(name: string, { text }: JsonNode): string {
  return `${JSON.stringify(name)}:${text}`;
}
