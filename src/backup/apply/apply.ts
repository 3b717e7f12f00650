/** Plans and writes what `raftkv apply` needs to make the keys under a prefix equal to its source. */
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { pluralize } from "../../base/format.ts";
import { isCompacted } from "../../client/core/classify.ts";
import { prefixKeyRange, type KeyRange } from "../../engine/kv/key-range.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { refusalOfWrite, splitIntoTransactions } from "../plan/guarded-writes.ts";
import { diffKeysIntoWrites, type PlannedWrite, type WantedKeyValue } from "../plan/planned-write.ts";
import { OutdatedPlanError, WritePlan, type PlanContext } from "../plan/write-plan.ts";
import type { StoredKeyValue } from "../undo/history-source.ts";
import { isHiddenPath, pathToText } from "./key-paths.ts";

export interface ApplyGoal {
  /** Ends with a slash. */
  readonly prefix: ByteString;
  /** The keys of the source, which all begin with the prefix. */
  readonly wanted: ReadonlyMap<ByteString, WantedKeyValue>;
  /** Whether keys that the source lacks are deleted. */
  readonly prunes: boolean;
  /** The revision since which no key under the prefix may have changed. */
  readonly reviewedRevision: Revision | null;
}

export interface KeyDifference extends PlannedWrite {
  /** null: the key does not exist. */
  readonly presentValue: ByteString | null;
}

/** How the keys under the prefix differ from the source at one revision. */
interface Comparison {
  readonly revision: Revision;
  /** Sorted by key. Includes the keys that have a lease, and are therefore not written. */
  readonly differences: readonly KeyDifference[];
}

export interface PlannedApply {
  readonly plan: WritePlan;
  /** The revision at which the keys were read. */
  readonly revision: Revision;
  readonly writes: readonly KeyDifference[];
  /** Whether the writes need several transactions at a cluster's default limits. */
  readonly isLarge: boolean;
  /** Writes the plan. Rejects with OutdatedPlanError, or with another RaftKvError. */
  write(allowsSeveralTransactions: boolean): Promise<void>;
}

const MAX_NAMED_KEYS = 5;

/** Works out the writes, without changing any key. Rejects with OutdatedPlanError, or with another RaftKvError. */
export async function planApply(context: PlanContext, goal: ApplyGoal): Promise<PlannedApply> {
  const { revision, differences } = await compareWithSource(context, goal);
  const writes = differences.filter(({ isLeased }) => !isLeased);
  const plan = await WritePlan.create(context, {
    writes: splitIntoTransactions(differences),
    isStale: false,
    keptDeletions: null,
  });
  const isLarge = splitIntoTransactions(writes).length > 1;
  const confirm = async (): Promise<Revision> => {
    const now = await compareWithSource(context, goal);
    const changed = keysPlannedOtherwise(writes, now.differences);
    if (changed.length === 0) return now.revision;
    throw new OutdatedPlanError(`another client has changed ${nameKeys(changed)} since the plan was made`);
  };
  const write = async (allowsSeveralTransactions: boolean): Promise<void> => {
    if (isLarge && allowsSeveralTransactions) await confirm();
    else {
      const refusal = await plan.writeAtomically({ range: prefixKeyRange(goal.prefix), confirm });
      if (refusal === null) return;
      if (!allowsSeveralTransactions) {
        await requireEachWriteToFit(context, writes);
        throw new RaftKvError(
          "failedPrecondition",
          `the ${pluralize(writes.length, "write")} do not fit into one transaction (${refusal.message}). ` +
            "Give --split to allow several, between which readers see a part of the change",
        );
      }
    }
    await requireEachWriteToFit(context, writes);
    await plan.write();
  };
  return { plan, revision, writes, isLarge, write };
}

async function compareWithSource(context: PlanContext, goal: ApplyGoal): Promise<Comparison> {
  const { prefix, wanted, prunes, reviewedRevision } = goal;
  const range = prefixKeyRange(prefix);
  let revision = 0;
  const modRevisions = new Map<ByteString, Revision>();
  const presentValues = new Map<ByteString, ByteString>();
  async function* managedKeys(): AsyncGenerator<readonly StoredKeyValue[]> {
    const query = { range, revision: null, onNewestRevisionResolved: (at: Revision) => (revision = at) };
    for await (const page of context.clusterHistory.keys(query)) {
      if (context.signal.aborted) throw new RaftKvError("unavailable", "interrupted");
      if (reviewedRevision !== null) for (const each of page) modRevisions.set(each.key, each.modRevision);
      const managed = page.filter(
        ({ key }) => wanted.has(key) || (prunes && !isHiddenPath(key.slice(prefix.length))),
      );
      for (const { key, value } of managed)
        if (value !== wanted.get(key)?.value) presentValues.set(key, value);
      yield managed;
    }
  }
  async function* wantedKeys(): AsyncGenerator<readonly WantedKeyValue[]> {
    yield [...wanted.values()].toSorted((a, b) => (a.key < b.key ? -1 : 1));
  }
  const differences: KeyDifference[] = [];
  for await (const steps of diffKeysIntoWrites(managedKeys(), wantedKeys()))
    for (const step of steps)
      differences.push({ ...step, presentValue: presentValues.get(step.key) ?? null });
  if (reviewedRevision !== null)
    await requireUnchangedSince(context, range, reviewedRevision, { revision, modRevisions });
  return { revision, differences };
}

/** Rejects with OutdatedPlanError unless the range has the same versions of the same keys as at revision `reviewed`. */
async function requireUnchangedSince(
  { clusterHistory }: PlanContext,
  range: KeyRange,
  reviewed: Revision,
  now: { readonly revision: Revision; readonly modRevisions: ReadonlyMap<ByteString, Revision> },
): Promise<void> {
  if (reviewed > now.revision)
    throw new RaftKvError(
      "failedPrecondition",
      `--if-revision ${reviewed} is beyond the cluster's revision ${now.revision}: was the review of another cluster?`,
    );
  const changed = Array.from(now.modRevisions).flatMap(([key, at]) => (at > reviewed ? [key] : []));
  if (changed.length === 0 && reviewed < now.revision) {
    try {
      for await (const page of clusterHistory.keys({ range, revision: reviewed, keysOnly: true }))
        for (const { key } of page) if (!now.modRevisions.has(key)) changed.push(key);
    } catch (error) {
      if (!(error instanceof RaftKvError) || !isCompacted(error.cause)) throw error;
      throw new OutdatedPlanError(
        `revision ${reviewed} is compacted, so it is unknown whether keys have been deleted since`,
      );
    }
  }
  if (changed.length > 0)
    throw new OutdatedPlanError(`another client has changed ${nameKeys(changed)} since revision ${reviewed}`);
}

/** Returns the keys whose write is in only one of two plans for the same source, or has another condition. */
function keysPlannedOtherwise(
  before: readonly PlannedWrite[],
  after: readonly PlannedWrite[],
): readonly ByteString[] {
  const [first, second] = [conditionsOf(before), conditionsOf(after)];
  return [...new Set([...first.keys(), ...second.keys()])].filter(
    (key) => first.get(key) !== second.get(key),
  );
}

function conditionsOf(steps: readonly PlannedWrite[]): ReadonlyMap<ByteString, Revision> {
  return new Map(
    steps.filter(({ isLeased }) => !isLeased).map((step) => [step.key, step.expectedModRevision]),
  );
}

/** Rejects if the cluster would refuse the longest key or the largest value, even in a transaction of its own. */
async function requireEachWriteToFit({ etcd }: PlanContext, writes: readonly PlannedWrite[]): Promise<void> {
  const largestBy = (size: (step: PlannedWrite) => number): PlannedWrite =>
    writes.reduce((largest, step) => (size(step) > size(largest) ? step : largest));
  for (const step of new Set([
    largestBy(({ value }) => value?.length ?? 0),
    largestBy(({ key }) => key.length),
  ])) {
    const refusal = await refusalOfWrite(etcd, step);
    if (refusal === null) continue;
    const size = pluralize(step.value?.length ?? 0, "byte");
    throw new RaftKvError(
      "invalidArgument",
      `the cluster refuses ${pathToText(step.key)} with its value of ${size} (${refusal.message})`,
    );
  }
}

function nameKeys(keys: readonly ByteString[]): string {
  const named = keys.slice(0, MAX_NAMED_KEYS).map(pathToText).join(", ");
  return keys.length > MAX_NAMED_KEYS ? `${named} and ${keys.length - MAX_NAMED_KEYS} more` : named;
}
