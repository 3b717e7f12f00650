/** Fills a Liquid template from keys. A template can neither run code nor read files, and a value is never parsed as a template. */
import { isUtf8 } from "node:buffer";
import { ForTag, Liquid, type Template as ParsedPart } from "liquidjs";
import { describeError, RaftKvError } from "../../../../base/errors.ts";
import { shellEscape } from "../../../../health/command-text.ts";

/** The keys under the template's prefixes, at one revision. */
export type Keys = ReadonlyMap<string, Uint8Array>;

interface ListedKey {
  readonly key: string;
  /** The key without the listed prefix. */
  readonly name: string;
  readonly value: string;
}

export class Template {
  readonly #name: string;
  readonly #prefixes: readonly string[];
  readonly #liquid = new Liquid({
    strictFilters: true,
    strictVariables: true,
    lenientIf: true,
    templates: {},
  });
  readonly #parts: ParsedPart[];
  #keys: Keys = new Map();

  /** `name` is for messages. Throws RaftKvError if the text is no valid template. */
  constructor(name: string, text: string, prefixes: readonly string[]) {
    this.#name = name;
    this.#prefixes = prefixes;
    const filters = {
      key: (key: unknown, fallback?: unknown) => this.#valueOf(String(key), fallback),
      list: (prefix: unknown) => this.#list(String(prefix)),
      parse_json: (value: unknown) => parseJson(String(value)),
      shell: (value: unknown) => shellEscape(withoutNul(value)),
      dotenv: (value: unknown) => quoteForDotenv(withoutNul(value)),
    };
    for (const [filterName, filter] of Object.entries(filters))
      this.#liquid.registerFilter(filterName, filter);
    this.#liquid.registerTag("for", ForTagWithoutFilters);
    this.#parts = this.#namingErrors(() => this.#liquid.parse(text));
  }

  /** Throws RaftKvError if the keys lack something that the template needs. */
  render(keys: Keys): Buffer {
    this.#keys = keys;
    return this.#namingErrors(() => {
      const text = String(this.#liquid.renderSync(this.#parts));
      if (!text.isWellFormed()) throw new Error("the result has a key that is not UTF-8");
      return Buffer.from(text);
    });
  }

  #valueOf(key: string, fallback: unknown): unknown {
    this.#requireUnderPrefix(key);
    const value = this.#keys.get(key);
    if (value !== undefined) return textOf(key, value);
    if (fallback === undefined) throw new Error(`the key ${JSON.stringify(key)} does not exist`);
    return fallback;
  }

  /** The order is that of the keys, so that the same keys always give the same file. */
  #list(prefix: string): readonly ListedKey[] {
    this.#requireUnderPrefix(prefix);
    return [...this.#keys]
      .filter(([key]) => key.startsWith(prefix))
      .toSorted(([a], [b]) => (a < b ? -1 : 1))
      .map(([key, bytes]) => ({
        key,
        name: key.slice(prefix.length),
        get value(): string {
          return textOf(key, bytes);
        },
      }));
  }

  /** Any other key would seem not to exist. */
  #requireUnderPrefix(key: string): void {
    if (!this.#prefixes.some((prefix) => key.startsWith(prefix)))
      throw new Error(`${JSON.stringify(key)} is under no prefix that --prefix names`);
  }

  #namingErrors<Result>(work: () => Result): Result {
    try {
      return work();
    } catch (cause) {
      throw new RaftKvError("failedPrecondition", `${this.#name}: ${describeError(cause)}`, { cause });
    }
  }
}

/** Liquid ignores a filter in a for tag, so the loop would silently run over something else. */
class ForTagWithoutFilters extends ForTag {
  constructor(...parameters: ConstructorParameters<typeof ForTag>) {
    if (parameters[0].args.replaceAll(/"[^"]*"|'[^']*'/g, "").includes("|"))
      throw new Error(
        'a for loop takes no filter: first write {% assign all = "/prefix/" | list %}, then {% for each in all %}',
      );
    super(...parameters);
  }
}

function textOf(key: string, value: Uint8Array): string {
  if (!isUtf8(value)) throw new Error(`the value of ${JSON.stringify(key)} is not UTF-8`);
  return Buffer.from(value).toString();
}

/** A number that JavaScript would print differently, such as 1.10 or an id of 19 digits, keeps its text. It compares as a number. */
class ExactNumber {
  readonly #text: string;

  constructor(text: string) {
    this.#text = text;
  }

  toString(): string {
    return this.#text;
  }

  toJSON(): unknown {
    return JSON.rawJSON(this.#text);
  }

  valueOf(): number {
    return Number(this.#text);
  }

  // Liquid calls `equals` only on an object that has all five of these methods.
  equals(other: unknown): boolean {
    if (typeof other !== "number" && !(other instanceof ExactNumber)) return false;
    // Two long ids can round to the same number.
    if (Math.abs(Number(this)) > Number.MAX_SAFE_INTEGER) return String(other) === this.#text;
    return Number(this) === Number(other);
  }

  gt(other: unknown): boolean {
    return Number(this) > Number(other);
  }

  geq(other: unknown): boolean {
    return Number(this) >= Number(other);
  }

  lt(other: unknown): boolean {
    return Number(this) < Number(other);
  }

  leq(other: unknown): boolean {
    return Number(this) <= Number(other);
  }
}

function parseJson(text: string): unknown {
  return JSON.parse(text, (_key, value: unknown, { source = "" }: { source?: string } = {}) =>
    typeof value === "number" && String(value) !== source ? new ExactNumber(source) : value,
  );
}

function withoutNul(value: unknown): string {
  const text = String(value ?? "");
  if (text.includes("\0")) throw new Error("a value with a NUL byte cannot be quoted");
  return text;
}

/** All readers of such files take single quotes literally. Inside double quotes, the escapes are those of sh and systemd. */
function quoteForDotenv(text: string): string {
  return text.includes("'") ? `"${text.replaceAll(/["\\$`]/g, String.raw`\$&`)}"` : shellEscape(text);
}
