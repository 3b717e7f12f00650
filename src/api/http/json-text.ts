/**
 * A JSON parser. Unlike JSON.parse, it keeps all digits of a number, keeps duplicate property names, and accepts
 * several top-level values in a row.
 */
import { invalidArgumentError } from "../../base/received.ts";

export type Json =
  | { readonly kind: "object"; readonly members: readonly (readonly [name: string, value: Json])[] }
  | { readonly kind: "array"; readonly items: readonly Json[] }
  | { readonly kind: "string" | "number"; readonly text: string }
  | { readonly kind: "true" | "false" | "null" };

/**
 * The maximum number of JSON values in a request, enough for a transaction of 2000 operations. Without it, an
 * unauthenticated client could block the process past the election timeout with 4 MB of small objects.
 */
const MAX_ELEMENTS = 10_000;

/** The nesting limit for JSON. Transactions can be nested 128 deep, and each takes three JSON levels. */
const MAX_DEPTH = 500;

const WHITESPACE_PATTERN = /[ \t\r\n]*/y;
const NUMBER_PATTERN = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const JSON_LITERALS = ["true", "false", "null"] as const;

/** Parses a sequence of top-level JSON values. Throws RaftKvError "invalidArgument". */
export function parseJsonSequence(text: string): readonly Json[] {
  return new Parser(text).parseAllValues();
}

class Parser {
  readonly #text: string;
  #offset = 0;
  #elementCount = 0;

  constructor(text: string) {
    this.#text = text;
  }

  parseAllValues(): readonly Json[] {
    const values: Json[] = [];
    while (this.#peek() !== undefined) values.push(this.#parseValue(1));
    return values;
  }

  #parseValue(depth: number): Json {
    if (++this.#elementCount > MAX_ELEMENTS) throw invalidArgumentError("too many elements");
    if (depth > MAX_DEPTH) throw invalidArgumentError(`the JSON has more than ${MAX_DEPTH} levels`);
    if (this.#peek() === '"') return { kind: "string", text: this.#parseString() };
    if (this.#tryConsume("{"))
      return { kind: "object", members: this.#parseList("}", () => this.#parseObjectMember(depth + 1)) };
    if (this.#tryConsume("["))
      return { kind: "array", items: this.#parseList("]", () => this.#parseValue(depth + 1)) };
    for (const kind of JSON_LITERALS) if (this.#tryConsume(kind)) return { kind };
    const text = this.#consumeMatch(NUMBER_PATTERN);
    if (text === "") throw this.#syntaxError("a value");
    return { kind: "number", text };
  }

  #parseObjectMember(depth: number): readonly [string, Json] {
    if (this.#peek() !== '"') throw this.#syntaxError("a name in quotes");
    const name = this.#parseString();
    if (!this.#tryConsume(":")) throw this.#syntaxError("':'");
    return [name, this.#parseValue(depth)];
  }

  #parseList<Item>(end: string, item: () => Item): readonly Item[] {
    if (this.#tryConsume(end)) return [];
    const items = [item()];
    while (this.#tryConsume(",")) items.push(item());
    if (!this.#tryConsume(end)) throw this.#syntaxError(`',' or '${end}'`);
    return items;
  }

  #parseString(): string {
    const text = this.#text;
    let end = text.indexOf('"', this.#offset + 1);
    if (text[end - 1] === "\\") {
      // The quote found may be escaped, so rescan the string while skipping escapes.
      end = this.#offset + 1;
      while (end < text.length && text[end] !== '"') end += text[end] === "\\" ? 2 : 1;
    }
    let value: string;
    try {
      value = JSON.parse(text.slice(this.#offset, end + 1));
    } catch {
      throw this.#syntaxError("a complete string with valid escapes and no control characters");
    }
    if (!value.isWellFormed()) throw this.#syntaxError("a string of valid Unicode");
    this.#offset = end + 1;
    return value;
  }

  /** Skips white space, and returns the character after it. */
  #peek(): string | undefined {
    if (this.#text.charAt(this.#offset) <= " ") this.#consumeMatch(WHITESPACE_PATTERN);
    return this.#text[this.#offset];
  }

  #tryConsume(token: string): boolean {
    const isNext = this.#peek() !== undefined && this.#text.startsWith(token, this.#offset);
    if (isNext) this.#offset += token.length;
    return isNext;
  }

  #consumeMatch(pattern: RegExp): string {
    pattern.lastIndex = this.#offset;
    const found = pattern.exec(this.#text)?.[0] ?? "";
    this.#offset += found.length;
    return found;
  }

  #syntaxError(what: string): Error {
    return invalidArgumentError(`invalid JSON at character ${this.#offset + 1}: expected ${what}`);
  }
}
