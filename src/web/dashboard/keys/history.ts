/** Reads past versions of keys through the History service of raft.proto. */
import type { ByteString } from "../../../base/byte-string.ts";
import { hasErrorName } from "../../../client/core/classify.ts";
import type { KeyRange } from "../../../engine/kv/key-range.ts";
import { call } from "../api.ts";
import { formatLeaseId, formatEventTime } from "../format.ts";
import { keyRangeToJson, type KeyAtRevision } from "./store.ts";
import type { AsJson, ChangesReply, PastVersion, Stamp } from "../../../net/wire/wire.ts";

const VERSIONS_PER_PAGE = 10;
const CHANGES_PER_SEARCH_PAGE = 1000;
/** A search for deleted keys pauses after MAX_PAGES_PER_SEARCH pages or MAX_DELETIONS_FOUND_PER_SEARCH keys, until the user asks for more. */
const MAX_PAGES_PER_SEARCH = 20;
const MAX_DELETIONS_FOUND_PER_SEARCH = 100;

export interface StampedVersion extends KeyAtRevision {
  /** The time and author of the change; null if they are unknown. */
  readonly stamp: Stamp | null;
  /** The version before the change; null if the key did not exist, or if `isPreviousCompacted`. */
  readonly previous: KeyAtRevision | null;
  readonly isPreviousCompacted: boolean;
}

export interface LoadedHistory {
  /** The changes, newest first. */
  readonly changes: readonly StampedVersion[];
  /** The cursor for fetching older changes; "" if there are none. */
  readonly cursor: string;
  readonly compactedRevision: number;
  /** The store's revision when the last page was read. */
  readonly revision: number;
}

/** Reads one more page of a key's changes, and returns it appended to `known`. The pages go back in time from `lastRevision`. */
export async function fetchKeyHistory(
  key: ByteString,
  lastRevision: number,
  known: LoadedHistory | null,
): Promise<LoadedHistory> {
  const query = {
    key: btoa(key),
    lastRevision,
    withValues: true,
    withPrevious: true,
    limit: VERSIONS_PER_PAGE,
  };
  let page = await readPage({ ...query, cursor: known?.cursor ?? "" });
  while (page.changes.length === 0 && page.cursor !== "") {
    page = await readPage({ ...query, cursor: page.cursor });
  }
  return { ...page, changes: [...(known?.changes ?? []), ...page.changes] };
}

export async function hasChangedAfter(key: ByteString, revision: number): Promise<boolean> {
  const { changes } = await readPage({ key: btoa(key), limit: 1 });
  return changes.some((change) => change.modRevision > revision);
}

export interface DeletionSearch extends LoadedHistory {
  /**
   * The keys whose latest change has been found. The search runs from newest to oldest, so any further change of these
   * keys is older, and is ignored.
   */
  readonly seenKeys: ReadonlySet<ByteString>;
  /** The revision from which the search goes back in time. */
  readonly startRevision: number;
  /** `changes` has the latest change of each of its keys up to this revision. After an update, that may be a put. */
  readonly checkedRevision: number;
}

/**
 * Searches `range` for keys that were deleted and not written again. To continue an earlier search, pass its result as
 * `known`.
 */
export async function findDeletions(range: KeyRange, known: DeletionSearch | null): Promise<DeletionSearch> {
  const { key, range_end: rangeEnd } = keyRangeToJson(range);
  const seen = new Set(known?.seenKeys);
  const found: StampedVersion[] = [];
  let cursor = known?.cursor ?? "";
  let startRevision = known?.startRevision;
  for (let pages = 1; ; pages++) {
    const page = await readPage({ key, rangeEnd, limit: CHANGES_PER_SEARCH_PAGE, cursor });
    startRevision ??= page.revision;
    for (const change of page.changes) {
      if (change.version === 0 && !seen.has(change.key)) found.push(change);
      seen.add(change.key);
    }
    cursor = page.cursor;
    if (cursor === "" || pages === MAX_PAGES_PER_SEARCH || found.length >= MAX_DELETIONS_FOUND_PER_SEARCH) {
      const changes = [...(known?.changes ?? []), ...found];
      return { ...page, changes, seenKeys: seen, startRevision, checkedRevision: startRevision };
    }
  }
}

/**
 * Returns `known` with the latest change of each key that it has found. Searches again if the changes since the last
 * check are compacted, or more than a search reads.
 */
export async function updateDeletions(range: KeyRange, known: DeletionSearch): Promise<DeletionSearch> {
  const { key, range_end: rangeEnd } = keyRangeToJson(range);
  const query = { key, rangeEnd, firstRevision: known.checkedRevision + 1, limit: CHANGES_PER_SEARCH_PAGE };
  const latest = new Map<ByteString, StampedVersion>();
  let checkedRevision: number | undefined;
  let cursor = "";
  for (let pages = 1; pages <= MAX_PAGES_PER_SEARCH; pages++) {
    const page: LoadedHistory | null = await readPage({ ...query, cursor }).catch((error: unknown) => {
      if (hasErrorName(error, "historyCompacted")) return null;
      throw error;
    });
    if (page === null) break;
    checkedRevision ??= page.revision;
    for (const change of page.changes) if (!latest.has(change.key)) latest.set(change.key, change);
    cursor = page.cursor;
    if (cursor === "")
      return { ...known, checkedRevision, changes: known.changes.map((old) => latest.get(old.key) ?? old) };
  }
  return findDeletions(range, null);
}

/** Returns a line of text with the time and the author of a change. */
export function describeStamp(stamp: Stamp | null): string {
  if (stamp === null) return "Time and author unknown";
  const { timeMs, user, address, lease, expired } = stamp;
  const facts = [
    formatEventTime(timeMs),
    lease === "" ? "" : `lease ${formatLeaseId(lease)} ${expired ? "expired" : "revoked"}`,
    // The lease and the address come before the user name. So everything after "by" is part of the name, even if it
    // looks like "ann · from 10.0.0.1".
    address === "" ? "" : `from ${address}`,
    user === "" ? "" : `by ${user}`,
  ];
  return facts.filter((fact) => fact !== "").join(" · ");
}

async function readPage(query: object): Promise<LoadedHistory> {
  const page = await call<AsJson<ChangesReply>>("raftkv/Changes", { ...query, newestFirst: true });
  const changes = page.changes.map(({ key, current, stamp = null, previous = null, previousCompacted }) => ({
    ...keyAtRevisionFromJson(key, current),
    stamp,
    previous: previous === null ? null : keyAtRevisionFromJson(key, previous),
    isPreviousCompacted: previousCompacted,
  }));
  return { changes, cursor: page.cursor, compactedRevision: page.compactedRevision, revision: page.revision };
}

function keyAtRevisionFromJson(
  key: string,
  { revision, version, lease, value }: AsJson<PastVersion>,
): KeyAtRevision {
  return { key: atob(key), value: atob(value), modRevision: revision, version, lease: lease || "0" };
}
