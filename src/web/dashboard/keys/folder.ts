/** Loads one folder of the key browser, and keeps it up to date. A folder consists of the keys and subfolders under a prefix. */
import { useEffect, useState } from "preact/hooks";
import type { ByteString } from "../../../base/byte-string.ts";
import { intersection, isEmptyRange, prefixKeyRange, singleKeyRange } from "../../../engine/kv/key-range.ts";
import type {
  PrefixChild,
  KeyspaceSize,
  SizeBreakdownUnderPrefix,
  PrefixSizesQuery,
} from "../../../engine/kv/sizes/size-types.ts";
import { post, readAnswer } from "../api.ts";
import { capitalizedMessage } from "../format.ts";
import { queueFolderLoad } from "./folder-queue.ts";

/** The leader visits every key of a folder, which takes about a second for a million keys. */
const SCAN_TIMEOUT_MS = 40_000;
/** The page waits longer than the server, so that it gets the server's error. */
const FETCH_TIMEOUT_MS = SCAN_TIMEOUT_MS + 5000;
const FETCH_RETRY_DELAY_MS = 2000;
const MIN_REFRESH_DELAY_MS = 300;
/**
 * The pause before a folder is fetched again, as a multiple of the last fetch's duration. A large folder that keeps
 * changing must not keep the leader busy.
 */
const REFRESH_DELAY_IN_FETCH_DURATIONS = 10;

export type FolderQuery = Omit<PrefixSizesQuery, "separator" | "withoutDeleted">;

export interface FolderEntry extends Pick<PrefixChild, "name" | "stem"> {
  readonly isFolder: boolean;
  readonly size: KeyspaceSize;
}

export interface KeyFolderListing {
  readonly revision: number;
  readonly keyCount: number;
  readonly totalSize: KeyspaceSize;
  readonly entries: readonly FolderEntry[];
  readonly omittedEntryCount: number;
}

interface FolderState {
  readonly folder: KeyFolderListing | null;
  readonly error: string | null;
  /** The query that produced this result, as JSON, to detect a change of the query. */
  readonly queryJson: string;
  readonly earliestReloadAtMs: number;
}

/** Loads a folder, and reloads it whenever the query changes or the loaded data is older than `revision`. */
export function useKeyFolder(query: FolderQuery, revision: number): Pick<FolderState, "folder" | "error"> {
  const [loaded, setLoaded] = useState<FolderState>({
    folder: null,
    error: null,
    queryJson: "",
    earliestReloadAtMs: 0,
  });
  const asked = JSON.stringify(query);
  const isOutdated = loaded.error !== null || (loaded.folder?.revision ?? 0) < revision;
  useEffect(() => {
    if (asked === loaded.queryJson && !isOutdated) return undefined;
    const attempt = new AbortController();
    const load = async (): Promise<void> => {
      const startMs = performance.now();
      const result = await fetchFolder(query, attempt.signal).then(
        (folder) => ({ folder, error: null }),
        (error: unknown) => ({ folder: loaded.folder, error: capitalizedMessage(error) }),
      );
      const endMs = performance.now();
      const pauseMs =
        result.error === null
          ? Math.max(MIN_REFRESH_DELAY_MS, REFRESH_DELAY_IN_FETCH_DURATIONS * (endMs - startMs))
          : FETCH_RETRY_DELAY_MS;
      if (!attempt.signal.aborted)
        setLoaded({ ...result, queryJson: asked, earliestReloadAtMs: endMs + pauseMs });
    };
    const timer = setTimeout(
      () => void queueFolderLoad(load),
      asked === loaded.queryJson ? loaded.earliestReloadAtMs - performance.now() : 0,
    );
    return () => {
      clearTimeout(timer);
      attempt.abort();
    };
  }, [asked, isOutdated, loaded]);
  return loaded;
}

/** Loads the entry of a folder that is `key` or contains it, if `listing` leaves that entry out. Otherwise returns null. */
export function useOmittedEntry(
  query: Omit<FolderQuery, "limit">,
  listing: KeyFolderListing,
  key: ByteString | null,
): FolderEntry | null {
  // As on the server, a slash directly after the prefix does not end a name.
  const slash = key?.indexOf("/", query.prefix.length + 1) ?? -1;
  const name = (slash < 0 ? key : key?.slice(0, slash + 1)) ?? "";
  const isOmitted =
    name !== "" && listing.omittedEntryCount > 0 && listing.entries.every((entry) => entry.name !== name);
  const keys = slash < 0 ? singleKeyRange(name) : prefixKeyRange(name);
  // An empty range costs no call.
  const range = isOmitted ? intersection(query.range, keys) : { start: "", end: "" };
  const { folder } = useKeyFolder({ ...query, range, limit: 1 }, listing.revision);
  return (isOmitted && folder?.entries.find((entry) => entry.name === name)) || null;
}

async function fetchFolder(query: FolderQuery, signal: AbortSignal): Promise<KeyFolderListing> {
  const { prefix, containing, limit, byName } = query;
  const range = intersection(query.range, prefixKeyRange(prefix));
  if (isEmptyRange(range)) {
    const total = { keys: 0, bytes: 0, historyBytes: 0 };
    return { revision: Infinity, keyCount: 0, totalSize: total, entries: [], omittedEntryCount: 0 };
  }
  const request = {
    prefix: btoa(prefix),
    containing: btoa(containing),
    start: btoa(range.start),
    end: btoa(range.end ?? ""),
    limit,
    byName,
    withoutDeleted: true,
  };
  const either = AbortSignal.any([signal, AbortSignal.timeout(FETCH_TIMEOUT_MS)]);
  const response = await post("raftkv/Children", request, either, SCAN_TIMEOUT_MS);
  const { revision, total, children, otherChildren } =
    await readAnswer<SizeBreakdownUnderPrefix<string>>(response);
  const entries = children.map(({ name, stem, size }) => {
    return { name: atob(name), stem: atob(stem), isFolder: size.keys > 1, size };
  });
  return { revision, keyCount: total.keys, totalSize: total, entries, omittedEntryCount: otherChildren };
}
