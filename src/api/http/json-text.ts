/** Parses JSON, and keeps what JSON.parse loses or refuses: all digits of a number, repeated names, and several values in a row. */
import { invalid } from "../../base/received.ts";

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

const SPACE = /[ \t\r\n]*/y;
const NUMBER = /-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?/y;
const WORDS = ["true", "false", "null"] as const;

/** Returns the values that follow each other in the text. Throws RaftKvError "invalidArgument". */
export function parseJsonSequence(text: string): readonly Json[] {
  return new Parser(text).values();
}

class Parser {
  readonly #text: string;
  #offset = 0;
  #elements = 0;

  constructor(text: string) {
    this.#text = text;
  }

  values(): readonly Json[] {
    const values: Json[] = [];
    while (this.#peek() !== undefined) values.push(this.#value(1));
    return values;
  }

  #value(depth: number): Json {
    if (++this.#elements > MAX_ELEMENTS) throw invalid("too many elements");
    if (depth > MAX_DEPTH) throw invalid(`the JSON has more than ${MAX_DEPTH} levels`);
    if (this.#peek() === '"') return { kind: "string", text: this.#string() };
    if (this.#take("{")) return { kind: "object", members: this.#list("}", () => this.#member(depth + 1)) };
    if (this.#take("[")) return { kind: "array", items: this.#list("]", () => this.#value(depth + 1)) };
    for (const kind of WORDS) if (this.#take(kind)) return { kind };
    const text = this.#match(NUMBER);
    if (text === "") throw this.#expected("a value");
    return { kind: "number", text };
  }

  #member(depth: number): readonly [string, Json] {
    if (this.#peek() !== '"') throw this.#expected("a name in quotes");
    const name = this.#string();
    if (!this.#take(":")) throw this.#expected("':'");
    return [name, this.#value(depth)];
  }

  #list<Item>(end: string, item: () => Item): readonly Item[] {
    if (this.#take(end)) return [];
    const items = [item()];
    while (this.#take(",")) items.push(item());
    if (!this.#take(end)) throw this.#expected(`',' or '${end}'`);
    return items;
  }

  #string(): string {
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
      throw this.#expected("a complete string with valid escapes and no control characters");
    }
    if (!value.isWellFormed()) throw this.#expected("a string of valid Unicode");
    this.#offset = end + 1;
    return value;
  }

  /** Skips white space, and returns the character after it. */
  #peek(): string | undefined {
    if (this.#text.charAt(this.#offset) <= " ") this.#match(SPACE);
    return this.#text[this.#offset];
  }

  #take(token: string): boolean {
    const isNext = this.#peek() !== undefined && this.#text.startsWith(token, this.#offset);
    if (isNext) this.#offset += token.length;
    return isNext;
  }

  #match(pattern: RegExp): string {
    pattern.lastIndex = this.#offset;
    const found = pattern.exec(this.#text)?.[0] ?? "";
    this.#offset += found.length;
    return found;
  }

  #expected(what: string): Error {
    return invalid(`invalid JSON at character ${this.#offset + 1}: expected ${what}`);
  }
}
