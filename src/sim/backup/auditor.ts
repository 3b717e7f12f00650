/** Restores from archives, and compares the results with the states that the cluster really had. */
import { lastCommonIndex } from "../../backup/archive/ancestry.ts";
import { listArchivedHistories } from "../../backup/archive/archive-objects.ts";
import { openArchivedState } from "../../backup/archive/archived-state.ts";
import type { ArchivedHistory } from "../../backup/archive/catalogue.ts";
import { restorePointText, type RestoreTargetPoint } from "../../backup/archive/choice.ts";
import type { ArchiveReadContext } from "../../backup/archive/replay.ts";
import { hasClockJumps } from "../../backup/archive/times.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { check } from "../checks/violation.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { parseResponseHeader, parseKeyValueFields, etcdRequest } from "../world/clients/etcd-messages.ts";
import { wallTimeWithoutDriftMs } from "../world/os/host-process.ts";
import type { StoredObjects } from "./faulty-store.ts";
import type { SimArchive } from "./sim-archive.ts";
import { statesBetween, ObservedStoreStates, type ObservedStoreState } from "./observed-states.ts";

const MESSAGE_DELAY_MS = 50;
/** Roughly the number of revisions that the workload writes after a rollback. */
const REVISIONS_WRITTEN_AFTER_ROLLBACK = 12;
/**
 * How long the archive may take to catch up with an idle cluster, so that the current time can be restored. The timeout
 * is long because, after a partition, the backup agent waits up to 30 s for replies that were lost.
 */
const ARCHIVE_CATCH_UP_TIMEOUT_MS = 45_000;
const ARCHIVE_CATCH_UP_POLL_MS = 3500;
const MAX_BAD_OBJECTS_TO_INJECT = 4;

interface StoreStateAtTime {
  readonly timeMs: number;
  readonly state: ObservedStoreState;
}

export class RestoreAuditor {
  readonly observedStates: ObservedStoreStates = new ObservedStoreStates();
  readonly #site: ClusterSite;
  readonly #storeStatesOverTime: StoreStateAtTime[] = [];

  constructor(site: ClusterSite) {
    this.#site = site;
  }

  /** Records the current time and the cluster's state, to check a point-in-time restore later. No write may be in flight. */
  async recordCurrentStoreState(): Promise<void> {
    const state = await this.readServedState(this.#site.machines[0]);
    if (state !== null)
      this.#storeStatesOverTime.push({
        timeMs: wallTimeWithoutDriftMs(this.#site.environment.timeline),
        state,
      });
    // Wait, so that the next write gets a later timestamp. A leader with a wrong clock takes its timestamps from the
    // times that the voters report (rule H5), and those reports are up to one message delay old.
    await this.#site.sleep(MESSAGE_DELAY_MS);
  }

  /**
   * Restores the archive at various revisions and times. Each restore must either fail, or match the cluster's state
   * back then.
   */
  async checkRestores(archive: SimArchive): Promise<void> {
    const { random } = this.#site.environment;
    const archiveReader = archive.openCopy();
    const present = await this.readServedState(this.#site.machines[0]);
    await this.#restoreAndVerify(archiveReader, null, null);
    await this.#checkLineage(archiveReader);
    const last = present?.revision ?? 50;
    for (const revision of [
      random.pick([1, ...this.observedStates.revisions]) + random.int(1, 5),
      random.int(Math.max(2, last - REVISIONS_WRITTEN_AFTER_ROLLBACK), last + 1),
    ])
      await this.#checkRestoreAtRevision(archiveReader, revision);
    await this.#checkRestoresAtTimes(archiveReader, present, [
      ...random.shuffle(this.#storeStatesOverTime).slice(0, 3),
      ...this.#storeStatesOverTime.slice(-2),
    ]);
  }

  /**
   * Checks that the archive of an idle cluster eventually supports a restore to the current time (rule K3). No fault
   * may be active, and no write may be in flight.
   */
  async checkRestoreToIdlePeriod(archive: SimArchive): Promise<void> {
    const present = await this.readServedState(this.#site.machines[0]);
    const timeMs = wallTimeWithoutDriftMs(this.#site.environment.timeline);
    if (present === null) return;
    for (let waitedMs = 0; waitedMs < ARCHIVE_CATCH_UP_TIMEOUT_MS; waitedMs += ARCHIVE_CATCH_UP_POLL_MS) {
      await this.#site.sleep(ARCHIVE_CATCH_UP_POLL_MS);
      const archiveReader = archive.openCopy();
      // Skip the check if the clocks have jumped, because one time may then match several states.
      if (
        (await listArchivedHistories(archiveReader.store)).some((history) => hasClockJumps(history, timeMs))
      )
        return;
      for (const id of (await listHistoryIds(archiveReader)).toReversed())
        if ((await this.#restoreAndVerify(archiveReader, id, { kind: "time", timeMs })) === present) return;
    }
    check("Green means proven", false, () => `${archive.name} does not cover the quiet time ${timeMs}`);
  }

  /**
   * Damages or deletes each recent object in turn, and checks the restores. Works on copies of the archive, so that the
   * backup agent cannot repair the objects.
   */
  async checkRestoringFromDamagedArchive(archive: SimArchive): Promise<void> {
    const present = await this.readServedState(this.#site.machines[0]);
    const latest = await this.#restoreAndVerify(archive.openCopy(), null, null);
    const names = [...archive.store.objects.keys()].filter((name) => /\/(?:base|log)\//.test(name));
    for (const name of names.slice(-MAX_BAD_OBJECTS_TO_INJECT)) {
      this.#site.traceOperatorAction(`harms ${name} in a copy`);
      const damaged = archive.openCopy((copy) => copy.damage(name));
      const restored = await this.#restoreAndVerify(damaged, null, null);
      check("Restores are true", restored === null || restored === latest, () => {
        return `damage to ${name} changes the latest state from revision ${latest?.revision} to ${restored?.revision}`;
      });
      const incomplete = archive.openCopy((copy) => copy.objects.delete(name));
      for (const archiveReader of [damaged, incomplete])
        await this.#checkRestoresAtTimes(archiveReader, present, this.#storeStatesOverTime.slice(-4));
    }
  }

  /**
   * Checks that a restore never combines two diverged logs (rule K6). Each log object to test is taken from `other`, a
   * diverged archive, and added to a copy of `archive`.
   */
  async checkDivergedLogsNotMixed(archive: SimArchive, other: StoredObjects): Promise<void> {
    const logs = [...other].filter(([name]) => name.includes("/log/") && !archive.store.objects.has(name));
    const present = await this.readServedState(this.#site.machines[0]);
    for (const [name, object] of logs.slice(0, MAX_BAD_OBJECTS_TO_INJECT)) {
      this.#site.traceOperatorAction(`adds ${name} to a copy`);
      const mixed = archive.openCopy((copy) => copy.objects.set(name, object));
      await this.#restoreAndVerify(mixed, null, null);
      await this.#restoreAndVerify(mixed, null, {
        kind: "revision",
        revision: Math.max(2, (present?.revision ?? 0) - 2),
      });
    }
  }

  /**
   * Checks a restore to `revision`. After a rollback, the archive can hold several histories with different data at
   * that revision. A restore that does not select one of them must then be refused (rule K3).
   */
  async #checkRestoreAtRevision(archiveReader: ArchiveReadContext, revision: number): Promise<void> {
    const point: RestoreTargetPoint = { kind: "revision", revision };
    const chosen = await this.#restoreAndVerify(archiveReader, null, point);
    for (const id of (await listHistoryIds(archiveReader)).slice(-2)) {
      const named = await this.#restoreAndVerify(archiveReader, id, point);
      check("Histories stay apart", chosen === null || named === null || named === chosen, () => {
        return `revision ${revision} is restored without a choice, but has other keys in ${id}`;
      });
    }
  }

  async #checkRestoresAtTimes(
    archiveReader: ArchiveReadContext,
    present: ObservedStoreState | null,
    moments: readonly StoreStateAtTime[],
  ): Promise<void> {
    for (const { timeMs, state } of moments) {
      const restored = await this.#restoreAndVerify(archiveReader, null, { kind: "time", timeMs });
      // If `state` was later rolled back, the last writes that led to `state` may have vanished before the backup agent
      // read them. The restore may then return an earlier state.
      const mayBeUnseen = present === null || statesBetween(state, present) === null;
      if (restored === null || (mayBeUnseen && statesBetween(restored, state) !== null)) continue;
      check("Restores are true", restored === state, () => {
        return `${archiveReader.store.location} gives revision ${restored.revision} for the time ${timeMs}, when the cluster had revision ${state.revision}`;
      });
    }
  }

  /**
   * Uses lineage checksums to find the last log entry that the archive and the cluster share. Checks that a restore to
   * that entry gives an earlier state of the running cluster, as `undo --from` assumes.
   */
  async #checkLineage(archiveReader: ArchiveReadContext): Promise<void> {
    const { machines, authenticator, environment } = this.#site;
    const machine = environment.random.pick(machines);
    const client = new RpcClient("Backup", machine.address, authenticator.privilegedDialer);
    const running = await client.call("ReadLineage", {}, 2000).catch(nullIfRaftKvError);
    const present = await this.readServedState(machine);
    if (running === null || present === null) return;
    for (const history of (await listArchivedHistories(archiveReader.store)).slice(-2)) {
      const [id, index] = [`${history.clusterId}.${history.branch}`, lastCommonIndex(history, running)];
      if (index === 0 || history.clusterId !== running.clusterId) continue;
      const restored = await this.#restoreAndVerify(archiveReader, id, { kind: "entry", index });
      check(
        "Restores are true",
        restored === null || statesBetween(restored, present) !== null,
        () => `entry ${index} of ${id} counts as shared, but is not in the past of the cluster`,
      );
    }
  }

  /**
   * Resolves to whether a restore of the archive contains every write that was applied before `untilMs`. Writes that
   * are not part of the history of `present` are ignored.
   *
   * `ids` lists the values of --from-cluster to try, where null omits the flag. By default, the restore is tried
   * without the flag first, and then with each id in the archive.
   */
  async archiveHasAllWritesBefore(
    archiveReader: ArchiveReadContext,
    present: ObservedStoreState,
    untilMs: number,
    ids?: readonly (string | null)[],
  ): Promise<boolean> {
    for (const id of ids ?? [null, ...(await listHistoryIds(archiveReader)).toReversed()]) {
      const restored = await this.#restoreAndVerify(archiveReader, id, null);
      if (restored === null) continue;
      if (statesBetween(present, restored) !== null) return true;
      if (statesBetween(restored, present)?.every(({ lastReachedAtMs }) => lastReachedAtMs >= untilMs))
        return true;
      if (id === null) return false;
    }
    return false;
  }

  /**
   * Searches the archived histories of the running cluster, newest first, for one that restores to the cluster's
   * current state. Resolves to null if none does.
   */
  async findCurrentHistory(archiveReader: ArchiveReadContext): Promise<ArchivedHistory | null> {
    const present = await this.readServedState(this.#site.machines[0]);
    if (present === null) return null;
    const own = (await listArchivedHistories(archiveReader.store)).filter(
      (each) => each.clusterId === this.#site.expectedClusterId,
    );
    for (const history of own.toSorted((a, b) => b.branch - a.branch))
      if (
        (await this.#restoreAndVerify(archiveReader, `${history.clusterId}.${history.branch}`, null)) ===
        present
      )
        return history;
    return null;
  }

  /**
   * Restores the archive to `point`, and checks that some member once had the resulting state. `id` selects one of the
   * archive's histories. Resolves to null if the restore is refused.
   */
  async #restoreAndVerify(
    archiveReader: ArchiveReadContext,
    id: string | null,
    point: RestoreTargetPoint | null,
  ): Promise<ObservedStoreState | null> {
    const what = `${point === null ? "the latest state" : restorePointText(point)} of ${id ?? archiveReader.store.location}`;
    await using restored = await openArchivedState(archiveReader, id, point).catch((error: unknown) => {
      this.#site.traceOperatorAction(`cannot restore ${what}: ${String(error)}`);
      return nullIfRaftKvError(error);
    });
    if (restored === null) return null;
    const state = this.observedStates.findByStoreContent(restored.replay.stateMachine.store) ?? null;
    this.#site.traceOperatorAction(`restores ${what}: revision ${restored.replay.appliedPosition.revision}`);
    check(
      "Restores are true",
      state !== null && (point?.kind !== "revision" || point.revision === state.revision),
      () => `no member ever had what is restored as ${what}`,
    );
    return state;
  }

  /** Resolves to the state that a member serves; to null if it serves none. */
  async readServedState(machine: SimMachine): Promise<ObservedStoreState | null> {
    const answer = await this.#site.callEtcdApi(machine, etcdRequest("KV/Range", [1, "\0"], [2, "\0"]));
    if (typeof answer === "string") return null;
    const state =
      this.observedStates.find(
        parseResponseHeader(answer).revision,
        answer.repeatedMessageField(2).map(parseKeyValueFields),
      ) ?? null;
    check(
      "Linearizable reads",
      state !== null,
      () => `${machine.host} serves keys that no member has applied`,
    );
    return state;
  }
}

async function listHistoryIds({ store }: ArchiveReadContext): Promise<readonly string[]> {
  return (await listArchivedHistories(store)).map(({ clusterId, branch }) => `${clusterId}.${branch}`);
}
