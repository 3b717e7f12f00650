/** Implements FrontEnd.List on a member. It reports failures in the reply message instead of the gRPC status. */
import { isUtf8 } from "node:buffer";
import { CLIENT_ADDRESS_HEADER } from "../../auth/identity.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { memoryShares } from "../../base/process/memory-shares.ts";
import { formatKey } from "../../engine/kv/damaged-values.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import { BYTES_PER_WORK_UNIT, type Steps } from "../../engine/kv/steps.ts";
import { readWithoutBlocking, VALUES_TO_FETCH_AHEAD } from "../../engine/kv/cold-values.ts";
import type { StoreReader, VersionId } from "../../engine/kv/store/store-reader.ts";
import { revisionRefusal } from "../../engine/kv/txn/range-read.ts";
import { ExpiringRevisionPin } from "../../engine/watch/client-pin.ts";
import type { ServerCall } from "../../net/grpc/server/server-call.ts";
import type { FairScheduler } from "../../net/grpc/server/turn-queue.ts";
import { RPC } from "../../net/methods.ts";
import { rangeOperationWithDefaults } from "../../net/requests/request-format.ts";
import { services } from "../../net/wire/definition.ts";
import {
  CURSOR_WITH_REVISION_HEADER,
  cursorAfter,
  parseListQuery,
  type ListQuery,
} from "../../net/wire/list-query.ts";
import type { ListArgs, ListEntry, ListReply } from "../../net/wire/wire.ts";
import { type ServedMethod, serveUnary } from "../calls/pipeline.ts";
import { SMALL_RESPONSE_BYTES } from "../etcd/kv/answer-size.ts";
import { runStepsOnQueue } from "../etcd/long-range.ts";
import type { NativeKeyValueServiceContext } from "./key-value-service.ts";
import { catchAsFrontendReply, withDeadlineLeavingTimeToReply } from "./native-write.ts";
import { STANDBY_REFUSAL } from "./refusal.ts";

/** The memory of an entry's objects, besides its key and value. */
const ENTRY_OVERHEAD_BYTES = 256;

export interface ListContext extends NativeKeyValueServiceContext {
  readonly machine: StateReader;
  readonly queue: FairScheduler;
}

/** What the index tells about a page, before any value is read. */
interface PagePlan {
  readonly revision: Revision;
  readonly ids: readonly VersionId[];
  readonly bytes: number;
  readonly hasMore: boolean;
}

export function createListMethod(context: ListContext): ServedMethod {
  return serveUnary({ queue: context.queue }, RPC.FrontEnd.List, async (request, call) => {
    const reply = await catchAsFrontendReply(() => list(context, request, call));
    // Encode a page at once, so that its size counts against the rate limits.
    return reply.code === "OK" ? services.FrontEnd.List.responseSerialize(reply) : reply;
  });
}

async function list(context: ListContext, request: ListArgs, call: ServerCall): Promise<Partial<ListReply>> {
  const { node, access, authorizer, machine, queue, clock } = context;
  const query = parseListQuery(request);
  const needs = authorizer.lazyPermissionsNeededForKeys({
    operation: rangeOperationWithDefaults(query.range),
  });
  const caller = withDeadlineLeavingTimeToReply(call, context.requestTimeoutMs);
  const isLocal = request.consistency === "LOCAL";
  // The earlier pages may have come from a member that is ahead of this one.
  if (isLocal && (query.revision ?? 0) <= machine.revision)
    await access.prepareSerializableRead(caller, needs);
  else await access.prepareLinearizableRead(caller, needs);
  if (!isLocal && node.isStandby) return STANDBY_REFUSAL;
  const { store } = machine;
  const revision = query.revision ?? machine.revision;
  const refusal = revisionRefusal(store, revision);
  if (refusal !== null) return refusalOfLostRevision(revision, refusal);
  const cursorOf = (key: ByteString): string =>
    cursorAfter(key, acceptsRevisionInCursor(call) ? revision : null);
  const pin = new ExpiringRevisionPin(machine, clock, revision);
  try {
    const plan = await runStepsOnQueue(queue, call, planPage(store, query, revision), pin);
    // The entries and their encoding exist at the same time.
    const keptBytes = 2 * plan.bytes + ENTRY_OVERHEAD_BYTES * plan.ids.length;
    if (keptBytes > SMALL_RESPONSE_BYTES) await call.memory.enterGate({ keptBytes, chunkBytes: 0 });
    return await runStepsOnQueue(queue, call, readPage(store, query, plan, cursorOf), pin);
  } finally {
    pin.release();
  }
}

/** A frontend of release 0.8, which is upgraded after its members, would refuse every page but the first. */
function acceptsRevisionInCursor(call: ServerCall): boolean {
  return call.header(CLIENT_ADDRESS_HEADER) === null || call.header(CURSOR_WITH_REVISION_HEADER) !== null;
}

function refusalOfLostRevision(revision: Revision, why: "compacted" | "futureRevision"): Partial<ListReply> {
  const fate = why === "compacted" ? "has been compacted" : "is from another cluster";
  return {
    code: "FAILED_PRECONDITION",
    error: `the revision ${revision} of the earlier pages ${fate}: begin the list again, without a cursor`,
  };
}

/** An entry that is larger than a page gets a page of its own. */
function* planPage(store: StoreReader, query: ListQuery, revision: Revision): Steps<PagePlan> {
  const { answerPageBytes } = memoryShares.get();
  const ids: VersionId[] = [];
  let bytes = 0;
  let hasMore = false;
  yield* store.visitKeysAt(query.range, revision, false, store.newWorkBudget(), (id) => {
    const entryBytes = store.numericField(id, "keyLength") + listedValueLength(store, query, id);
    hasMore = ids.length === query.limit || (ids.length > 0 && bytes + entryBytes > answerPageBytes);
    if (hasMore) return false;
    ids.push(id);
    bytes += entryBytes;
    return true;
  });
  return { revision, ids, bytes, hasMore };
}

function* readPage(
  store: StoreReader,
  query: ListQuery,
  plan: PagePlan,
  cursorOf: (key: ByteString) => string,
): Steps<Partial<ListReply>> {
  const pace = store.newWorkBudget();
  const entries: ListEntry[] = [];
  let lastKey: ByteString = "";
  const fetchAhead = (): void => {
    const next = entries.length + 1;
    for (const id of plan.ids.slice(next, next + VALUES_TO_FETCH_AHEAD)) store.fetchValueAhead(id);
  };
  for (const id of plan.ids) {
    const key = store.keyOf(id);
    const entry = {
      key: Buffer.from(key, "latin1"),
      value: Buffer.allocUnsafe(listedValueLength(store, query, id)),
    };
    if (!query.keysOnly) yield* readWithoutBlocking(() => store.readValue(id, entry.value), fetchAhead);
    // Most clients cannot decode a message with a string that is not UTF-8.
    if (!isUtf8(entry.key) || !isUtf8(entry.value)) {
      if (entries.length === 0)
        return refusalOfBinaryEntry(key, isUtf8(entry.key) ? "value of the key" : "key", cursorOf(key));
      break;
    }
    entries.push(entry);
    lastKey = key;
    if (pace.chargeAndCheckExhausted(1 + entry.value.length / BYTES_PER_WORK_UNIT)) yield;
  }
  const hasMore = plan.hasMore || entries.length < plan.ids.length;
  return { code: "OK", entries, cursor: hasMore ? cursorOf(lastKey) : "", revision: plan.revision };
}

function listedValueLength(store: StoreReader, { keysOnly }: ListQuery, id: VersionId): number {
  return keysOnly ? 0 : store.numericField(id, "valueLength");
}

function refusalOfBinaryEntry(key: ByteString, part: string, cursor: string): Partial<ListReply> {
  return {
    code: "FAILED_PRECONDITION",
    error: `the ${part} ${formatKey(key)} is not UTF-8 text: read it with etcd's API, or skip it with the cursor of this reply`,
    cursor,
  };
}
