/**
 * Applies a StandbyUpdate, the command by which a replication agent updates a standby cluster. A refused command changes
 * nothing, and a repeated one takes effect once (rule Y1).
 */
import type { ByteString } from "../../../base/byte-string.ts";
import { RaftKvError } from "../../../base/errors.ts";
import type { AuthState } from "../auth/auth-state.ts";
import { retryAfterRepair } from "../damaged-values.ts";
import { singleKeyRange } from "../key-range.ts";
import { NO_LEASE, type LeaseId } from "../key-version.ts";
import { STANDBY_ASSUMED_LEASE_TTL_SECONDS, ROOT_NAME } from "../log-rules.ts";
import { BYTES_PER_WORK_UNIT, type Steps } from "../steps.ts";
import type { RevisionStore } from "../store/revision-store.ts";
import type { StoreReader } from "../store/store-reader.ts";
import type { KeyVersionMetadata } from "../store/writing/store-writer.ts";
import { decodeCopiedVersionsAndLeases, type CopiedLease, type CopiedKeyVersion } from "./items.ts";
import type { StandbyState, StandbyUpdate, StandbyUpdateRefusal } from "./standby-step.ts";
import { withSourceUsers, parseAuthStateJson } from "./users.ts";

interface StateAfterStandbyCommand {
  readonly store: RevisionStore;
  readonly auth: AuthState;
  readonly standby: StandbyState;
}

interface StandbyCommandContext extends Omit<StateAfterStandbyCommand, "standby"> {
  readonly standby: StandbyState | null;
  /** The log index of the command being applied. */
  readonly clusterVersion: number;
  readonly logIndex: number;
  /** Whether new revisions are stamped with the time of this log entry. */
  readonly shouldTimestampRevisions: boolean;
  /** Creates the empty store that receives a full copy of the source cluster. */
  readonly createEmptyStore: () => RevisionStore;
}

export function* applyStandbyCommand(
  context: StandbyCommandContext,
  step: StandbyUpdate,
): Steps<StateAfterStandbyCommand | StandbyUpdateRefusal> {
  const { auth, standby } = context;
  const { action, agent, sequence } = step;
  // A "claim" transfers the standby to a new agent. Keep the stored notes, because the new agent's copy of them may be
  // stale.
  const notes = action === "claim" ? (standby?.notes ?? "") : step.notes;
  if (standby?.agent === agent && sequence <= standby.sequence) return { ...context, standby };
  const refusal = findRefusalReason(context, step);
  if (refusal !== null) return refusal;
  const users = step.users === "" ? auth : parseAuthStateJson(step.users);
  const store = users === null ? null : yield* applyToStore(context, step);
  if (users === null || store === null) return "misfit";
  const loads = (standby?.loads ?? 0) + Number(action === "load");
  const loadIndex = standby === null || action === "load" ? context.logIndex : standby.loadIndex;
  return {
    store,
    auth: users === auth ? auth : withSourceUsers(auth, users, context.clusterVersion),
    standby: { agent, sequence, loads, loadIndex, isOpen: action === "open", notes },
  };
}

function findRefusalReason(
  { store, auth, standby }: StandbyCommandContext,
  step: StandbyUpdate,
): StandbyUpdateRefusal | null {
  if (standby === null) {
    if (step.action !== "claim" || step.formerAgent !== 0) return "superseded";
    // Only an empty cluster can become a standby. The root user and role are allowed, because the agent may need them
    // to log in.
    const hasUsers = [...auth.users.keys(), ...auth.roles.keys()].some((name) => name !== ROOT_NAME);
    return store.revision > 1 || store.keyCount > 0 || store.leases.size > 0 || hasUsers ? "notEmpty" : null;
  }
  const isNext =
    step.action === "claim"
      ? step.formerAgent === standby.agent
      : step.agent === standby.agent && step.sequence === standby.sequence + 1;
  if (standby.isOpen || !isNext) return "superseded";
  return step.parts === 0 || step.parts === store.stagedStandbyChunks.count ? null : "misfit";
}

/**
 * Applies a standby command's keys and leases, and returns the resulting store. Returns null if they are inconsistent
 * with the store.
 */
function* applyToStore(context: StandbyCommandContext, step: StandbyUpdate): Steps<RevisionStore | null> {
  const { store } = context;
  switch (step.action) {
    case "stage":
      store.stagedStandbyChunks.add(step.items);
      return store;
    case "load":
      return yield* buildStoreFromCopyOfSource(context, step);
    case "apply":
      if (!(yield* wouldReproduceSourceRevisions(store, step))) return null;
      yield* applyRevisions(context, step);
      if (step.parts === 0) return store;
      break;
    case "open":
      if (step.revision < store.revision) return null;
      store.jumpToRevision(step.revision);
      break;
    case "claim":
  }
  store.stagedStandbyChunks.clear();
  return store;
}

/**
 * Visits the key versions and leases of a standby's update. A large update spans several log entries, so this first
 * visits the chunks that earlier "stage" commands have stored, and then `items`. Stops and returns false if `visit`
 * returns false or an item is malformed.
 */
export function* visitCopiedVersionsAndLeases(
  store: Pick<StoreReader, "stagedStandbyChunks" | "newWorkBudget">,
  { parts, items }: StandbyUpdate,
  visit: (item: CopiedKeyVersion | CopiedLease) => boolean,
): Steps<boolean> {
  const pace = store.newWorkBudget();
  try {
    for (let part = 0; part <= parts; part++) {
      const bytes =
        part === parts ? items : yield* retryAfterRepair(() => store.stagedStandbyChunks.read(part));
      if (bytes === null) return false;
      for (const item of decodeCopiedVersionsAndLeases(bytes)) {
        if (!visit(item)) return false;
        if (pace.chargeAndCheckExhausted(1 + ("value" in item ? item.value.length / BYTES_PER_WORK_UNIT : 0)))
          yield;
      }
    }
  } catch (error) {
    if (error instanceof RaftKvError && error.code === "invalidArgument") return false;
    throw error;
  }
  return true;
}

/**
 * Returns whether applying `step` to `store` would give each key the same revision and version numbers as in the
 * source cluster.
 */
export function wouldReproduceSourceRevisions(store: RevisionStore, step: StandbyUpdate): Steps<boolean> {
  const changed = new Map<ByteString, Pick<KeyVersionMetadata, "createRevision" | "version">>();
  let reached = store.revision;
  return visitCopiedVersionsAndLeases(store, step, (item) => {
    if ("id" in item) return true;
    const { key, createRevision, modRevision, version } = item;
    if (modRevision === reached + 1) reached = modRevision;
    if (modRevision !== reached || reached === store.revision) return false;
    const former = changed.get(key) ?? store.get(key);
    changed.set(key, { createRevision, version });
    if (former === null || former.version === 0) return version === 1 && createRevision === modRevision;
    return version === 0 || (version === former.version + 1 && createRevision === former.createRevision);
  });
}

function* applyRevisions(
  { store, logIndex, shouldTimestampRevisions }: StandbyCommandContext,
  step: StandbyUpdate,
): Steps<void> {
  const { writer, leases } = store;
  // The author is empty, because the source's watch events do not include one.
  const author = shouldTimestampRevisions ? "" : null;
  yield* visitCopiedVersionsAndLeases(store, step, (item) => {
    if ("id" in item) return applyCopiedLease(store, item, logIndex);
    if (item.modRevision > store.revision + 1) writer.commitTransaction(author);
    if (item.lease !== NO_LEASE) leases.grant(item.lease, STANDBY_ASSUMED_LEASE_TTL_SECONDS, logIndex);
    if (item.version === 0) writer.tryDeleteSingleKeyOrEmptyRange(singleKeyRange(item.key), () => {});
    else writer.put(item.key, item.value, item.lease);
    return true;
  });
  writer.commitTransaction(author);
}

/**
 * Grants, updates or removes a lease. A TTL of 0 requests removal, but a lease that still has keys is kept for now. The
 * source cluster has deleted those keys, and the standby has yet to copy that deletion.
 */
function applyCopiedLease({ leases }: RevisionStore, { id, ttlSeconds }: CopiedLease, index: number): true {
  if (ttlSeconds > 0 && !leases.grant(id, ttlSeconds, index)) leases.setTtl(id, ttlSeconds);
  if (ttlSeconds === 0 && leases.get(id)?.keys.size === 0) leases.remove(id);
  return true;
}

/**
 * Builds a new store from a full copy of the source cluster. The copy lists leases first, then key versions in revision
 * order. The old store serves reads meanwhile.
 */
function* buildStoreFromCopyOfSource(
  { store: old, logIndex, createEmptyStore }: StandbyCommandContext,
  step: StandbyUpdate,
): Steps<RevisionStore | null> {
  const { revision, compactedRevision } = step;
  const store = createEmptyStore();
  const placeholders: LeaseId[] = [];
  let reached = 1;
  const isOrdered = yield* visitCopiedVersionsAndLeases(old, step, (item) => {
    if ("id" in item) return applyCopiedLease(store, item, logIndex);
    const { key, value, modRevision, lease } = item;
    if (modRevision < reached || modRevision > Math.max(reached, compactedRevision) + 1) return false;
    // Revision 1 holds the store's initial keys, so a key can have only one version there.
    if (modRevision === 1 && store.get(key) !== null) return false;
    reached = modRevision;
    if (lease !== NO_LEASE && store.leases.grant(lease, STANDBY_ASSUMED_LEASE_TTL_SECONDS, logIndex))
      placeholders.push(lease);
    store.writer.addLoadedVersion(key, item, value, modRevision > 1);
    return true;
  });
  if (!isOrdered || revision !== Math.max(reached, compactedRevision)) return null;
  for (const id of placeholders) applyCopiedLease(store, { id, ttlSeconds: 0 }, logIndex);
  store.setRevisionsAfterLoad(revision, compactedRevision);
  store.stamps.updateClusterTime(old.stamps.clusterTimeMs);
  return store;
}
