/**
 * Finds intact copies of damaged values in a member's log and in its set-aside files (rule G12). A copy is recognised
 * by its key, length and checksum alone, so the search needs no state file and no checkpoint. If a segment's keys file
 * is damaged, anchor-search.ts searches the segment's values file without it.
 *
 * A member that is asked for a copy searches these places besides its store, even while it waits to rebuild its own
 * files.
 */
import { basename } from "node:path";
import { byteStringOf, type ByteString } from "../../../base/byte-string.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { decodeCommand } from "../../kv/commands/command-codec.ts";
import { isIntactCopy, type ValueIdentity, type IntactCopyLookupResult } from "../../kv/damaged-values.ts";
import type { FileSystem } from "../fs/file-system.ts";
import { decodeLogRecord, RECORD_TERMINATOR } from "../log/log-record.ts";
import { isLogFile, isSegmentFile, type ServerPaths } from "../server-files.ts";
import { readSourceChunks, localFileChunkReader, type FileChunkReader } from "./file-source.ts";
import { decodeKeyRecords } from "./key-records.ts";
import { LostValueSearch } from "./anchor-search.ts";
import { listSetAsideDirectories } from "./set-aside.ts";
import { possiblePuts } from "../../kv/commands/declarations.ts";

/** Limits for the cache of search results. An evicted value is searched for again. */
const MAX_TOTAL_BYTES_OF_CACHED_VALUES = 16 * 1024 * 1024;
const MAX_CACHED_MISSES = 1_000_000;

/** The values to search for, by key. */
type ValuesToFindByKey = ReadonlyMap<ByteString, readonly ValueIdentity[]>;

interface KeysFile {
  readonly readChunk: FileChunkReader;
  readonly name: string;
}

export class IntactValueFinder {
  readonly #fs: FileSystem;
  readonly #paths: ServerPaths;
  readonly #searchesCurrentSegments: boolean;
  readonly #foundCopies = new Map<string, Uint8Array>();
  #idsOfValuesNotFound = new Set<string>();
  /**
   * A lost value can be located through its neighbours (anchor-search.ts). For each values file, this map holds the
   * neighbours that led to no lost value. A repeated search skips them.
   */
  readonly #neighboursNotFoundByFile = new Map<string, Set<string>>();
  readonly #queuedLookups = new Map<string, ValueIdentity>();
  #isSearching = false;

  /**
   * With `readsOwnSegments`, the member's current segments are searched too. Use it while the member awaits a rebuild
   * and has no open store.
   */
  constructor(fs: FileSystem, files: ServerPaths, readsOwnSegments: boolean) {
    this.#fs = fs;
    this.#paths = files;
    this.#searchesCurrentSegments = readsOwnSegments;
  }

  /**
   * Returns the cached search result: a copy of the value, or "none". If nothing is cached, starts a background search
   * and returns "unknown".
   */
  getCachedOrStartSearch(name: ValueIdentity): IntactCopyLookupResult {
    const id = cacheKey(name);
    const known = this.#cachedResult(id);
    if (known !== null) return known;
    this.#queuedLookups.set(id, name);
    if (!this.#isSearching) void this.#runQueuedLookups();
    return "unknown";
  }

  /**
   * Looks for an intact copy of a value, and waits until the search ends. The result "unknown" means that a file could
   * not be read.
   */
  async find(name: ValueIdentity): Promise<IntactCopyLookupResult> {
    this.#queuedLookups.set(cacheKey(name), name);
    if (this.#cachedResult(cacheKey(name)) === null) await this.#runQueuedLookups();
    return this.#cachedResult(cacheKey(name)) ?? "unknown";
  }

  /**
   * Forgets which values were not found, so that they are searched for again. That is worthwhile after a snapshot has
   * arrived, because it brings new keys files that may help to locate the values.
   */
  clearCachedMisses(): void {
    this.#idsOfValuesNotFound = new Set();
    this.#neighboursNotFoundByFile.clear();
  }

  #cachedResult(id: string): IntactCopyLookupResult | null {
    return this.#foundCopies.get(id) ?? (this.#idsOfValuesNotFound.has(id) ? "none" : null);
  }

  async #runQueuedLookups(): Promise<void> {
    this.#isSearching = true;
    const aside = await listSetAsideDirectories(this.#fs, this.#paths).catch(nullIfRaftKvError);
    const names = [...this.#queuedLookups]
      .filter(([id]) => !this.#foundCopies.has(id) && !this.#idsOfValuesNotFound.has(id))
      .map(([, name]) => name);
    this.#queuedLookups.clear();
    if (
      this.#foundCopies.values().reduce((sum, { length }) => sum + length, 0) >
      MAX_TOTAL_BYTES_OF_CACHED_VALUES
    )
      this.#foundCopies.clear();
    if (this.#idsOfValuesNotFound.size > MAX_CACHED_MISSES) this.#idsOfValuesNotFound.clear();
    // Keep a reference to the current set of misses. If `clearCachedMisses` replaces the set during this search, the
    // search's outdated misses go into the old set, and are discarded with it.
    const absent = this.#idsOfValuesNotFound;
    const hasReadAll =
      aside !== null &&
      (await this.#trySearchAllFiles(
        aside,
        Map.groupBy(names, ({ key }) => key),
      ));
    for (const id of hasReadAll ? names.map(cacheKey) : []) if (!this.#foundCopies.has(id)) absent.add(id);
    if (hasReadAll) this.#neighboursNotFoundByFile.clear();
    this.#isSearching = false;
  }

  /** Searches the log and the set-aside files for the wanted values. Resolves to whether every file was readable. */
  async #trySearchAllFiles(aside: readonly ServerPaths[], wanted: ValuesToFindByKey): Promise<boolean> {
    const places = [this.#paths, ...aside];
    const withSegments = this.#searchesCurrentSegments ? places : aside;
    let hasReadAll = true;
    const failed = (error: unknown): null => {
      hasReadAll = false;
      return nullIfRaftKvError(error);
    };
    const keysFiles: KeysFile[] = [];
    /** The paths of the values files whose keys file is missing, damaged or incomplete. */
    const unindexed: string[] = [];
    for (const place of places) {
      const source = localFileChunkReader(this.#fs, place);
      const names = (await this.#fs.listDirectory(place.directory).catch(failed)) ?? [];
      // Search the newest log files first. Client reads wait for this search, and those files are the most likely to
      // have a live value.
      for (const name of names.filter(isLogFile).toSorted().toReversed())
        if (this.#valuesNotYetFound(wanted).length > 0)
          await this.#searchLog(source, name, wanted).catch(failed);
      for (const name of names.filter(isSegmentFile)) {
        if (name.endsWith(".keys")) keysFiles.unshift({ readChunk: source, name });
        else if (withSegments.includes(place)) {
          const path = `${place.directory}/${name}`;
          const keys = { readChunk: source, name: keysFileNameFor(path) };
          if ((await this.#searchSegment(keys, path, wanted).catch(failed)) !== true) unindexed.push(path);
        }
      }
    }
    // A segment's two files can end up in different directories. For example, an operator puts back only the values
    // file, and the member later sets it aside on its own. So try each remaining values file with the keys files of the
    // matching name from all directories.
    for (const path of unindexed)
      for (const keys of keysFiles.filter(({ name }) => name === keysFileNameFor(path)))
        await this.#searchSegment(keys, path, wanted).catch(failed);
    await this.#searchByNeighbouringValues(keysFiles, unindexed, wanted, failed);
    return hasReadAll;
  }

  /**
   * Searches one segment through its keys file. Resolves to false if the search may have missed values, because the
   * lengths in the keys file do not add up to the size of the values file.
   */
  async #searchSegment(keys: KeysFile, valuesPath: string, wanted: ValuesToFindByKey): Promise<boolean> {
    const file = await this.#fs.openRead(valuesPath);
    if (file === null) return true;
    const byWrite = Map.groupBy(this.#valuesNotYetFound(wanted), revisionAndChecksumKey);
    let size = 0;
    try {
      for await (const records of decodeKeyRecords(readSourceChunks(keys.readChunk, keys.name))) {
        for (const record of records) {
          size += record.valueLength;
          for (const name of [
            ...(wanted.get(record.key) ?? []),
            ...(byWrite.get(revisionAndChecksumKey(record)) ?? []),
          ])
            if (
              nearlyMatchesValue(record, name) &&
              record.offsetInValuesFile <= file.size &&
              !this.#foundCopies.has(cacheKey(name))
            )
              this.#cacheValueIfIntact(name, await file.read(record.offsetInValuesFile, name.valueLength));
        }
      }
      return size === file.size;
    } finally {
      await file.close();
    }
  }

  async #searchByNeighbouringValues(
    keysFiles: readonly KeysFile[],
    valuesPaths: readonly string[],
    wanted: ValuesToFindByKey,
    failed: (error: unknown) => null,
  ): Promise<void> {
    const missing = this.#valuesNotYetFound(wanted);
    if (missing.length === 0 || valuesPaths.length === 0) return;
    const search = new LostValueSearch(missing);
    for (const { readChunk, name } of keysFiles)
      await search.collectNeighboursFromKeysFile(readSourceChunks(readChunk, name)).catch(failed);
    for (const path of valuesPaths) {
      const file = await this.#fs.openRead(path).catch(failed);
      if (file !== null)
        await search
          .searchInValuesFile(
            file,
            this.#neighboursNotFoundByFile.getOrInsert(`${file.size} ${path}`, new Set()),
          )
          .finally(() => file.close())
          .catch(failed);
    }
    for (const name of missing) {
      const bytes = search.getFoundValue(name);
      if (bytes !== null) this.#cacheValueIfIntact(name, bytes);
    }
  }

  #valuesNotYetFound(wanted: ValuesToFindByKey): readonly ValueIdentity[] {
    return [...wanted.values()].flat().filter((name) => !this.#foundCopies.has(cacheKey(name)));
  }

  async #searchLog(source: FileChunkReader, fileName: string, wanted: ValuesToFindByKey): Promise<void> {
    let rest: Buffer | null = null;
    for await (const chunk of readSourceChunks(source, fileName)) {
      const bytes: Buffer = Buffer.concat(rest === null ? [chunk] : [rest, chunk]);
      let start: number = rest === null && bytes[0] !== 0 ? bytes.indexOf("\n") + 1 : 0;
      for (let end; (end = bytes.indexOf(RECORD_TERMINATOR, start)) !== -1; start = end + 1) {
        const payload = decodeLogRecord(bytes, start, end)?.entry.payload;
        for (const { key, value } of payload?.kind === "command"
          ? possiblePuts(decodeCommand(payload.command))
          : [])
          for (const name of wanted.get(key) ?? [])
            this.#cacheValueIfIntact(name, Buffer.from(byteStringOf(value ?? ""), "latin1"));
      }
      rest = bytes.subarray(start);
    }
  }

  #cacheValueIfIntact(name: ValueIdentity, bytes: Uint8Array): void {
    if (isIntactCopy(name, bytes)) this.#foundCopies.set(cacheKey(name), bytes);
  }
}

function keysFileNameFor(valuesPath: string): string {
  return `${basename(valuesPath, ".values")}.keys`;
}

/**
 * Identifies a value without its etcd key, so that a record whose key is damaged still matches. The revision is
 * included because many keys may hold the same value, and so share a checksum.
 */
function revisionAndChecksumKey({ modRevision, valueChecksum }: ValueIdentity): string {
  return `${modRevision} ${valueChecksum}`;
}

/** Returns whether the record matches the wanted value in at least two of three fields. One field may be damaged. */
function nearlyMatchesValue(record: ValueIdentity, name: ValueIdentity): boolean {
  const fields = ["key", "valueChecksum", "modRevision"] as const;
  return fields.filter((field) => record[field] === name[field]).length >= 2;
}

/** Returns a value's cache key. It omits the revision, because a put with `ignore_value` keeps the value under a new revision. */
function cacheKey({ key, valueLength, valueChecksum }: ValueIdentity): string {
  return `${valueLength} ${valueChecksum} ${key}`;
}
