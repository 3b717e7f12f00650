/** JSON as a tree that keeps the digits of its numbers, which JSON.parse rounds. */

export interface JsonNode {
  readonly kind: "leaf" | "object" | "array";
  /** The value as JSON without white space. */
  readonly text: string;
  /** The fields of an object, or the elements of an array under their indexes. */
  readonly children: ReadonlyMap<string, JsonNode>;
}

/** Matches each string and each number of valid JSON. */
export const JSON_TOKEN_PATTERN: RegExp = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

const NO_CHILDREN: ReadonlyMap<string, JsonNode> = new Map();

/** Parses valid JSON. */
export function parseJsonTree(json: string): JsonNode {
  // Each number becomes a string that begins with "n", and each string gets an "s". That also keeps the order of fields
  // whose names are numbers.
  const tagged = json.replaceAll(JSON_TOKEN_PATTERN, (token) =>
    token.startsWith('"') ? `"s${token.slice(1)}` : `"n${token}"`,
  );
  return nodeOf(JSON.parse(tagged));
}

function nodeOf(tagged: unknown): JsonNode {
  if (Array.isArray(tagged))
    return containerOf("array", new Map(tagged.map((each, at) => [String(at), nodeOf(each)])));
  if (typeof tagged === "object" && tagged !== null)
    return containerOf(
      "object",
      new Map(Object.entries(tagged).map(([name, each]) => [name.slice(1), nodeOf(each)])),
    );
  if (typeof tagged !== "string") return leafOf(String(tagged));
  return leafOf(tagged.startsWith("n") ? tagged.slice(1) : JSON.stringify(tagged.slice(1)));
}

function leafOf(text: string): JsonNode {
  return { kind: "leaf", text, children: NO_CHILDREN };
}

export function containerOf(kind: "object" | "array", children: ReadonlyMap<string, JsonNode>): JsonNode {
  const parts = Array.from(children, ([name, { text }]) =>
    kind === "array" ? text : `${JSON.stringify(name)}:${text}`,
  );
  return { kind, text: kind === "array" ? `[${parts.join()}]` : `{${parts.join()}}`, children };
}

/** Returns whether a node is a number with digits that JavaScript would change. */
export function isRounded({ text }: JsonNode): boolean {
  return /^-?\d/.test(text) && significantDigits(text) !== significantDigits(String(Number(text)));
}

export function hasRoundedNumber(node: JsonNode): boolean {
  return isRounded(node) || [...node.children.values()].some(hasRoundedNumber);
}

function significantDigits(number: string): string {
  return /[1-9](?:\d*[1-9])?/.exec(number.replaceAll(/[eE].*|[-.]/g, ""))?.[0] ?? "";
}
