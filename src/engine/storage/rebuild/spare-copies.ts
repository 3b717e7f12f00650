/**
 * Finds copies of damaged values outside a member's store: in its log, and in the files that it has set aside (G12). That needs no state
 * file and no checkpoint, because the key, the length and the checksum identify a value.
 */
import { byteStringOf, type ByteString } from "../../../base/byte-string.ts";
import { nullIfExpected } from "../../../base/errors.ts";
import { decodeCommand } from "../../kv/commands/command-codec.ts";
import { isCopy, type ValueName, type Copy } from "../../kv/damaged-values.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { decodeLogRecord, END } from "../log/log-record.ts";
import { isLogFile, isValueFile, type ServerFiles } from "../server-files.ts";
import { chunksOf, localSource, type FileSource } from "./file-source.ts";
import { keyRecordsOf } from "./key-records.ts";
import { listSetAside } from "./set-aside.ts";
import { possiblePuts } from "../../kv/commands/declarations.ts";

/** Of the results that are remembered. A value that was forgotten is searched for again. */
const MAX_FOUND_BYTES = 16 * 1024 * 1024;
const MAX_ABSENT = 1_000_000;

/** By key. */
type Wanted = ReadonlyMap<ByteString, readonly ValueName[]>;

export class SpareCopies {
  readonly #fs: FileSystem;
  readonly #files: ServerFiles;
  readonly #readsOwnSegments: boolean;
  readonly #found = new Map<string, Uint8Array>();
  readonly #absent = new Set<string>();
  readonly #queued = new Map<string, ValueName>();
  #isSearching = false;

  /** `readsOwnSegments`: the member has no store, because it waits for a rebuild. */
  constructor(fs: FileSystem, files: ServerFiles, readsOwnSegments: boolean) {
    this.#fs = fs;
    this.#files = files;
    this.#readsOwnSegments = readsOwnSegments;
  }

  /** Returns "unknown", and searches in the background, until a copy is found or all files have been read. */
  lookUp(name: ValueName): Copy {
    const id = idOf(name);
    const known = this.#known(id);
    if (known !== null) return known;
    this.#queued.set(id, name);
    if (!this.#isSearching) void this.#searchQueued();
    return "unknown";
  }

  /** Like `lookUp`, but waits for the search. "unknown" then means that a file cannot be read. */
  async find(name: ValueName): Promise<Copy> {
    this.#queued.set(idOf(name), name);
    if (this.#known(idOf(name)) === null) await this.#searchQueued();
    return this.#known(idOf(name)) ?? "unknown";
  }

  #known(id: string): Copy | null {
    return this.#found.get(id) ?? (this.#absent.has(id) ? "none" : null);
  }

  async #searchQueued(): Promise<void> {
    this.#isSearching = true;
    const aside = await listSetAside(this.#fs, this.#files).catch(nullIfExpected);
    const names = [...this.#queued]
      .filter(([id]) => !this.#found.has(id) && !this.#absent.has(id))
      .map(([, name]) => name);
    this.#queued.clear();
    if (this.#found.values().reduce((sum, { length }) => sum + length, 0) > MAX_FOUND_BYTES)
      this.#found.clear();
    if (this.#absent.size > MAX_ABSENT) this.#absent.clear();
    const hasReadAll =
      aside !== null &&
      (await this.#search(
        aside,
        Map.groupBy(names, ({ key }) => key),
      ));
    for (const id of hasReadAll ? names.map(idOf) : []) if (!this.#found.has(id)) this.#absent.add(id);
    this.#isSearching = false;
  }

  /** Resolves to whether every file could be read. */
  async #search(aside: readonly ServerFiles[], wanted: Wanted): Promise<boolean> {
    const places = [this.#files, ...aside];
    const withSegments = this.#readsOwnSegments ? places : aside;
    let hasReadAll = true;
    const failed = (error: unknown): null => {
      hasReadAll = false;
      return nullIfExpected(error);
    };
    for (const place of places) {
      const source = localSource(this.#fs, place);
      for (const name of (await this.#fs.listDirectory(place.directory).catch(failed)) ?? []) {
        if (isLogFile(name)) await this.#searchLog(source, name, wanted).catch(failed);
        else if (withSegments.includes(place) && isValueFile(name) && name.endsWith(".keys"))
          await this.#searchSegment(source, name, withSegments, wanted).catch(failed);
      }
    }
    return hasReadAll;
  }

  /** A values file that an operator has put back is set aside without its keys file, so all `places` are tried. */
  async #searchSegment(
    source: FileSource,
    keysName: string,
    places: readonly ServerFiles[],
    wanted: Wanted,
  ): Promise<void> {
    for await (const records of keyRecordsOf(chunksOf(source, keysName))) {
      for (const { offset, ...name } of records.filter(({ key }) => wanted.has(key))) {
        if (wanted.get(name.key)?.some((each) => idOf(each) === idOf(name)) !== true) continue;
        for (const { directory } of places) {
          const file = await this.#fs.openRead(`${directory}/${keysName.replace(".keys", ".values")}`);
          if (file !== null)
            this.#offer(name, await file.read(offset, name.valueLength).finally(() => file.close()));
        }
      }
    }
  }

  async #searchLog(source: FileSource, fileName: string, wanted: Wanted): Promise<void> {
    let rest: Buffer | null = null;
    for await (const chunk of chunksOf(source, fileName)) {
      const bytes: Buffer = Buffer.concat(rest === null ? [chunk] : [rest, chunk]);
      let start: number = rest === null && bytes[0] !== 0 ? bytes.indexOf("\n") + 1 : 0;
      for (let end; (end = bytes.indexOf(END, start)) !== -1; start = end + 1) {
        const payload = decodeLogRecord(bytes, start, end)?.entry.payload;
        for (const { key, value } of payload?.kind === "command"
          ? possiblePuts(decodeCommand(payload.command))
          : [])
          for (const name of wanted.get(key) ?? [])
            this.#offer(name, Buffer.from(byteStringOf(value ?? ""), "latin1"));
      }
      rest = bytes.subarray(start);
    }
  }

  #offer(name: ValueName, bytes: Uint8Array): void {
    if (isCopy(name, bytes)) this.#found.set(idOf(name), bytes);
  }
}

/** Without the revision, so that a value is also found after a put that has kept it. */
function idOf({ key, valueLength, valueChecksum }: ValueName): string {
  return `${valueLength} ${valueChecksum} ${key}`;
}
