/** Reads JSON of any size from a stream, one value at a time. It only finds where a value ends: JSON.parse does the rest. */
import { LineError, MAX_IMPORTED_RECORD_BYTES, parseRecordJson, type RecordLocation } from "./records.ts";

const [NEWLINE, SPACE, QUOTE, COMMA, BACKSLASH] = Buffer.from('\n ",\\');
const [OPEN_ARRAY, CLOSE_ARRAY, OPEN_OBJECT, CLOSE_OBJECT] = Buffer.from("[]{}");

export class JsonCursor {
  readonly #chunks: AsyncIterator<Uint8Array>;
  #bytes: Buffer = Buffer.alloc(0);
  #offset = 0;
  #lineNumber = 1;
  /** The nesting depth within the value that is being read. */
  #depth = 0;
  #isInString = false;
  #isNextByteEscaped = false;

  constructor(chunks: AsyncIterable<Uint8Array>) {
    this.#chunks = chunks[Symbol.asyncIterator]();
  }

  /** Skips white space, and returns the next `count` bytes as Latin-1 without consuming them; fewer at the end. */
  async skipWhitespaceAndPeek(count: number = 1): Promise<string> {
    do {
      for (; /[ \t\r\n]/.test(String.fromCharCode(this.#bytes[this.#offset] ?? 0)); this.#offset += 1) {
        if (this.#bytes[this.#offset] === NEWLINE) this.#lineNumber += 1;
      }
    } while (this.#bytes.length - this.#offset < count && (await this.#readChunk()));
    return this.#bytes.toString("latin1", this.#offset, this.#offset + count);
  }

  /** Consumes the next character if it is `character`. */
  async consumeIfNext(character: string): Promise<boolean> {
    if ((await this.skipWhitespaceAndPeek()) !== character) return false;
    this.#offset += 1;
    return true;
  }

  /** Consumes and returns the next character, which must be one of `characters`. Otherwise rejects with LineError. */
  async expect(...characters: readonly string[]): Promise<string> {
    for (const character of characters) if (await this.consumeIfNext(character)) return character;
    const expected = characters.map((character) => `"${character}"`).join(" or ");
    const what = (await this.skipWhitespaceAndPeek()) === "" ? "the file ends too early" : "it is not JSON";
    throw new LineError({ number: this.#lineNumber }, `${what}: expected ${expected}`);
  }

  /** Consumes and parses the next value. Returns the value and its location in the file. Rejects with LineError. */
  async readValue(path?: string): Promise<{ readonly value: unknown; readonly place: RecordLocation }> {
    await this.skipWhitespaceAndPeek();
    const place = { number: this.#lineNumber, ...(path === undefined ? {} : { path }) };
    const parts: Buffer[] = [];
    for (let length = 0; ;) {
      const start = this.#offset;
      const hasEnded = this.#scanToValueEnd();
      parts.push(this.#bytes.subarray(start, this.#offset));
      length += this.#offset - start;
      if (hasEnded) break;
      if (length > MAX_IMPORTED_RECORD_BYTES)
        throw new LineError(place, `it has more than ${MAX_IMPORTED_RECORD_BYTES} bytes`);
      if (!(await this.#readChunk())) throw new LineError(place, "the file ends too early");
    }
    const value = parseRecordJson(Buffer.concat(parts), place);
    if (value === undefined) throw new LineError(place, "it is not JSON: expected a value");
    return { value, place };
  }

  /** Advances to the end of the value or the end of the chunk, whichever comes first. Returns whether the value has ended. */
  #scanToValueEnd(): boolean {
    while (this.#offset < this.#bytes.length) {
      const byte = this.#bytes[this.#offset];
      const closes = byte === CLOSE_ARRAY || byte === CLOSE_OBJECT;
      const isTopLevel = this.#depth === 0 && !this.#isInString;
      if (isTopLevel && (closes || byte === COMMA || byte === SPACE || byte === NEWLINE)) return true;
      this.#offset += 1;
      if (byte === NEWLINE) this.#lineNumber += 1;
      if (this.#isNextByteEscaped) this.#isNextByteEscaped = false;
      else if (byte === QUOTE) this.#isInString = !this.#isInString;
      else if (this.#isInString) this.#isNextByteEscaped = byte === BACKSLASH;
      else if (byte === OPEN_ARRAY || byte === OPEN_OBJECT) this.#depth += 1;
      else if (closes) this.#depth -= 1;
      if ((closes || byte === QUOTE) && this.#depth === 0 && !this.#isInString) return true;
    }
    return false;
  }

  /** Appends the stream's next chunk to the buffer. Resolves to false at the end of the stream. */
  async #readChunk(): Promise<boolean> {
    const { done, value } = await this.#chunks.next();
    if (done === true) return false;
    this.#bytes = Buffer.concat([this.#bytes.subarray(this.#offset), value]);
    this.#offset = 0;
    return true;
  }
}
