/**
 * Calls the History and Sizes services. Each response must contain exactly the data that the model allows the user to
 * see (rules H1 to H4).
 */
import type { HistoryChange, ChangesPage } from "../../../engine/kv/history/history-types.ts";
import { CLOCK_SKEW_TOLERANCE_MS } from "../../../engine/kv/history/time-search.ts";
import { intersection, isEmptyRange, prefixKeyRange, type KeyRange } from "../../../engine/kv/key-range.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { HISTORY_CHANGES_RPC, REVISION_TIME_RPC } from "../../../net/wire/history-codec.ts";
import type { Rpc } from "../../../net/wire/rpc.ts";
import { SIZES_UNDER_PREFIX_RPC } from "../../../net/wire/sizes-codec.ts";
import { check } from "../../checks/violation.ts";
import { rangeContains } from "../../model/key-history.ts";
import {
  authorOfRevision,
  expectedHistoryChanges,
  expectedKeysAndSubPrefixes,
  sumSizes,
} from "../../model/past.ts";
import { rangesCover, isRoot, permittedRanges } from "../../model/rights.ts";
import { withLaterUsers } from "../../model/store-model.ts";
import type { ModelAuthState } from "../../model/users.ts";
import type { DirectToServerClient } from "./direct-client.ts";
import { errorMessageUnlessFaultInduced } from "./etcd-call.ts";
import { nativeRequest } from "./etcd-messages.ts";
import { RandomOperations } from "./random-operations.ts";

const MAX_HISTORY_PAGES = 5;
const YEAR_2001_MS = 978_307_200_000;

/** Returns the name of the user that the client is currently logged in as. */
type GetCurrentUser = () => string;

export async function queryHistoryOrPrefixSizes(
  client: DirectToServerClient,
  userOf: GetCurrentUser = () => "root",
): Promise<void> {
  const range = new RandomOperations(client.cluster).randomKeyRange();
  if (isEmptyRange(range) || client.cluster.random.chance(0.15)) await checkRevisionTimeLookup(client);
  else if (client.cluster.random.chance(0.35)) await checkPrefixSizes(client, userOf(), range);
  else await checkChangeHistory(client, userOf, range);
}

/**
 * Makes a call, and resolves to the decoded response, or to null on failure. An error is a violation, unless an
 * injected fault explains it or `mayRefuse` returns true.
 */
async function callAndDecode<Query extends object, Answer>(
  client: DirectToServerClient,
  rpc: Rpc<Query, Answer>,
  query: Query,
  mayRefuse: (error: string) => boolean = () => false,
): Promise<Answer | null> {
  const answer = await client.call(nativeRequest(rpc, query), query);
  if (!(answer instanceof GrpcError)) return answer && rpc.responseDeserialize(answer.encoded);
  check("History", errorMessageUnlessFaultInduced(answer) === null || mayRefuse(answer.message), () =>
    describeWrongAnswer(query, answer.message),
  );
  return null;
}

interface KeyVisibility {
  readonly isRootOrAuthDisabled: boolean;
  readonly hidesSomeKeys: boolean;
  readonly isVisible: (key: string) => boolean;
}

function visibilityFor(users: ModelAuthState, user: string, range: KeyRange): KeyVisibility {
  const isFull = !users.isEnabled || isRoot(users, user);
  const ranges = isFull ? [range] : permittedRanges(users, user, "read");
  return {
    isRootOrAuthDisabled: isFull,
    hidesSomeKeys: !rangesCover(ranges, range),
    isVisible: (key) => ranges.some((each) => rangeContains(each, key)),
  };
}

async function checkChangeHistory(
  client: DirectToServerClient,
  userOf: GetCurrentUser,
  range: KeyRange,
): Promise<void> {
  const { random, checks } = client.cluster;
  const { model, stampChecker } = checks.stateMachineChecker;
  const bound = (): number =>
    random.chance(0.5) ? 0 : new RandomOperations(client.cluster).randomRevision();
  const query = {
    range,
    firstRevision: bound(),
    lastRevision: bound(),
    newestFirst: random.chance(0.5),
    withValues: random.chance(0.5),
    withPrevious: random.chance(0.5),
    limit: random.pick([0, 1, 2, 7]),
  };
  const [before, user] = [model.currentState, userOf()];
  const found: HistoryChange[] = [];
  let [first, cursor]: [ChangesPage | null, string] = [null, ""];
  const hasChanged = (): boolean =>
    model.currentState.authState !== before.authState || model.compactedRevision !== before.compactedRevision;
  const mayRefuse = (error: string): boolean =>
    error.includes("future")
      ? Math.max(query.firstRevision - 1, query.lastRevision) > before.revision
      : error.includes("compacted") &&
        (hasChanged() || (query.firstRevision || query.lastRevision || Infinity) < before.compactedRevision);
  for (let pages = 0; pages < MAX_HISTORY_PAGES && userOf() === user; pages++) {
    const page: ChangesPage | null = await callAndDecode(
      client,
      HISTORY_CHANGES_RPC,
      { ...query, cursor },
      mayRefuse,
    );
    // Stop paging after a compaction or a permission change, because later pages may then be inconsistent with earlier
    // ones.
    if (page === null || (pages > 0 && hasChanged())) return;
    first ??= page;
    found.push(...page.changes);
    const all = expectedHistoryChanges(model.history, query, first);
    const isRightFor = (users: ModelAuthState): boolean => {
      const { isRootOrAuthDisabled, hidesSomeKeys, isVisible } = visibilityFor(users, user, range);
      const expected = all.filter(({ key }) => isVisible(key));
      return (
        page.isPartial === hidesSomeKeys &&
        (page.cursor !== "" || found.length === expected.length) &&
        found.every(({ stamp, ...change }, at) => {
          const timeMs = stampChecker.revisionTimeMs(change.revision);
          const logged = {
            ...authorOfRevision(model, change.revision),
            timeMs,
            ...(isRootOrAuthDisabled ? {} : { address: "" }),
          };
          return (
            isSameJson(change, expected[at]) &&
            (stamp === null ? timeMs === 0 || stampChecker.mayHaveLostStamps : isSameJson(stamp, logged))
          );
        })
      );
    };
    const isReadable =
      first.revision >= Math.max(before.revision, query.lastRevision) &&
      (query.firstRevision || Infinity) >= first.compactedRevision;
    const isRight =
      page.changes.length <= (query.limit || Infinity) &&
      model.statesFrom(before.index).some(({ authState }) => isRightFor(authState));
    check("History", isReadable && isRight, () => describeWrongAnswer({ ...query, user, cursor }, page));
    cursor = page.cursor;
    if (cursor === "" || !(await client.sleep(1))) return;
  }
}

/** Looks up the timestamp of a revision, or the revision that was current at a time, and checks the response. */
async function checkRevisionTimeLookup(client: DirectToServerClient): Promise<void> {
  const { random, checks } = client.cluster;
  const { model, stampChecker } = checks.stateMachineChecker;
  const [revision, { index }] = [new RandomOperations(client.cluster).randomRevision(), model.currentState];
  const timeMs = stampChecker.revisionTimeMs(revision) - random.int(0, 1);
  const query =
    stampChecker.revisionTimeMs(revision - 1) > 0 && timeMs > 0 && random.chance(0.7)
      ? { timeMs }
      : { revision };
  const found = await callAndDecode(client, REVISION_TIME_RPC, query);
  if (found === null || stampChecker.mayHaveLostStamps) return;
  const isRight = model.statesFrom(index).some((point) => {
    let at = query.revision ?? point.revision;
    // A member whose clock is far behind the newest revision cannot tell whether all clocks have jumped back (rule H7).
    const isClockBehind =
      (found.clockMs ?? Infinity) + CLOCK_SKEW_TOLERANCE_MS < stampChecker.revisionTimeMs(point.revision);
    if ("timeMs" in query) while (stampChecker.revisionTimeMs(at) > timeMs) at -= 1;
    // A member with a right clock knows that a time of 1970 comes from a clock that was reset. That revision may really
    // have been written after the queried time.
    const stampMs = stampChecker.revisionTimeMs(at) || timeMs;
    const isFromResetClock =
      "timeMs" in query && stampMs < YEAR_2001_MS && (found.clockMs ?? 0) >= YEAR_2001_MS;
    if ((isClockBehind || isFromResetClock) && found.outcome === "ambiguous") return true;
    if ("timeMs" in query && stampChecker.hasClockSteppedBack) {
      // After clocks have jumped back, a lookup by time may fail. If it returns revision R, the requested time must lie
      // between the timestamps of R and R + 1.
      if (found.outcome !== "found") return true;
      const isLast =
        found.revision === point.revision || stampChecker.revisionTimeMs(found.revision + 1) > timeMs;
      return isLast && found.timeMs <= timeMs;
    }
    if (at > point.revision) return found.outcome === "future" && found.revision === point.revision;
    if (at < point.compactedRevision)
      return found.outcome === "compacted" && found.revision === point.compactedRevision;
    if ("timeMs" in query && stampChecker.revisionTimeMs(at) === 0)
      return found.outcome === "unknown" && found.revision === at + 1;
    return found.outcome === "found" && found.revision === at;
  });
  check("History", isRight && found.timeMs === stampChecker.revisionTimeMs(found.revision), () =>
    describeWrongAnswer(query, found),
  );
}

async function checkPrefixSizes(client: DirectToServerClient, user: string, range: KeyRange): Promise<void> {
  const { random, checks } = client.cluster;
  const { model } = checks.stateMachineChecker;
  const query = {
    range,
    prefix: random.pick(["", "r", "r/"]),
    containing: random.pick(["", "", "b"]),
    separator: random.pick(["/", "a"]),
    limit: random.pick([1, 2, 100]),
    byName: random.chance(0.3),
    withoutDeleted: random.chance(0.3),
  };
  const [within, { index }] = [intersection(prefixKeyRange(query.prefix), range), model.currentState];
  const found = isEmptyRange(within) ? null : await callAndDecode(client, SIZES_UNDER_PREFIX_RPC, query);
  if (found === null) return;
  const children = found.children.map(({ name, size }) => ({ name, size }));
  const isRight = withLaterUsers(model.statesFrom(index)).some((point) => {
    if (point.revision !== found.revision) return false;
    const { hidesSomeKeys, isVisible } = visibilityFor(point.authState, user, within);
    const all = expectedKeysAndSubPrefixes(model.history, query, point, isVisible);
    const listed = all.filter(({ size }) => size.keys > 0 || !query.withoutDeleted);
    // A server may list fewer child prefixes than the limit if their names are long, but it must list at least one.
    const others = listed.splice(Math.max(1, Math.min(query.limit, children.length)));
    return isSameJson(
      { ...found, children },
      {
        revision: point.revision,
        total: sumSizes(all.map(({ size }) => size)),
        children: listed,
        others: sumSizes(others.map(({ size }) => size)),
        otherChildren: others.length,
        partial: hidesSomeKeys,
      },
    );
  });
  check("Sizes", isRight, () => describeWrongAnswer({ ...query, user }, found));
}

function describeWrongAnswer(query: object, answer: unknown): string {
  return `${JSON.stringify(query)}\nwrongly gets ${canonicalJson(answer)}`;
}

function isSameJson(a: unknown, b: unknown): boolean {
  return canonicalJson(a) === canonicalJson(b);
}

/** Serializes `value` as JSON with sorted object keys. */
function canonicalJson(value: unknown): string {
  return JSON.stringify(value, (_, part: unknown) => {
    if (typeof part === "bigint") return `${part}`;
    if (typeof part !== "object" || part === null || Array.isArray(part)) return part;
    return Object.fromEntries(Object.entries(part).toSorted(([a], [b]) => (a < b ? -1 : 1)));
  });
}
