/**
 * Keeps the store within this member's quota, memory and disk, by refusing proposals or raising an alarm. It never
 * affects how a committed entry is applied (rule D1). compactor.ts frees space before a limit is reached.
 *
 * On a standby, only the current keys count against the quota, not their history (rule I7). The standby refuses writes
 * copied from its source only while these keys exceed the quota, and clears its NOSPACE alarm as soon as a copied write
 * fits again.
 */
import type { Config } from "../../../base/config/config.ts";
import { NO_SPACE_ALARM } from "../../kv/cluster-info.ts";
import type { Command } from "../../kv/commands/command.ts";
import type { StandbyUpdate } from "../../kv/standby/standby-step.ts";
import type { KvStateMachine } from "../../kv/state-machine.ts";
import { MAX_KEY_BUFFERS } from "../../kv/store/key-table.ts";
import { ROW_BYTES } from "../../kv/store/version-table.ts";
import type { MemberId } from "../../raft/entry.ts";
import { alarmMemberId } from "../checks/corruption-alarms.ts";
import { mayAddData, possiblePuts } from "../../kv/commands/declarations.ts";
import { maxIndexBytesWithin, memoryBudgetWithin } from "../../../base/process/memory-shares.ts";

/** The machine's memory and free disk space, in bytes. */
export interface HostResources {
  readonly memoryLimitBytes: number;
  /** The free disk space, or null if it is unknown. */
  readonly freeDiskBytes: number | null;
}

export type ExhaustedResource = "quota" | "memory" | "keyBuffers" | "leases";

/** The estimated memory of a lease at the leader. */
const LEASE_BYTES = 512;
/** The key index cannot grow beyond this: it can address 2^32 key versions, and each takes 64 bytes. */
const KEY_INDEX_HARD_LIMIT_BYTES = 256 * 1024 ** 3;
/**
 * The index stores the bytes of its keys in buffers. New keys are refused before all MAX_KEY_BUFFERS are in use, to
 * leave room for writes in flight.
 */
const KEY_BUFFER_COUNT_SOFT_LIMIT = (7 / 8) * MAX_KEY_BUFFERS;

/** What StoreCapacity can ask the member to do when the store reaches a limit. */
export interface CapacityActions {
  /** Sends a command to the leader. Resolves when the command has been applied or has failed. */
  propose(command: Command): Promise<unknown>;
  /** Frees all compacted versions, evicting slow readers if necessary (pin-limit.ts). */
  freeCompactedVersions(): Promise<void>;
}

export class StoreCapacity {
  readonly #memberId: MemberId;
  readonly #machine: KvStateMachine;
  readonly #config: Pick<Config, "space">;
  readonly #actions: CapacityActions;
  #pendingAlarmProposal: Promise<unknown> | null = null;
  #resources: HostResources | null = null;
  /** How large the segments and the history could grow on this disk, as last measured. Null if unknown. */
  #maxBytesThatFitOnDisk: { readonly segments: number; readonly history: number } | null = null;

  constructor(
    id: MemberId,
    machine: KvStateMachine,
    config: Pick<Config, "space">,
    actions: CapacityActions,
  ) {
    this.#memberId = id;
    this.#machine = machine;
    this.#config = config;
    this.#actions = actions;
  }

  /** The most recent measurement of memory and disk space, or null before the first one. */
  get resources(): HostResources | null {
    return this.#resources;
  }

  recordResources(resources: HostResources): void {
    const { freeDiskBytes: free } = resources;
    const { segments, history } = this.#machine.store;
    this.#resources = resources;
    this.#maxBytesThatFitOnDisk =
      free === null ? null : { segments: segments.totalBytes + free, history: history.retainedBytes + free };
  }

  /** The memory limit of the key index. */
  get maxIndexBytes(): number {
    const fitting = maxIndexBytesWithin(this.#resources?.memoryLimitBytes ?? Infinity);
    return Math.min(this.#config.space.maxIndexBytes ?? fitting, KEY_INDEX_HARD_LIMIT_BYTES);
  }

  get #maxLeases(): number {
    const { memoryLimitBytes = Infinity } = this.#resources ?? {};
    return Math.floor(Math.max(this.maxIndexBytes, memoryBudgetWithin(memoryLimitBytes) / 3) / LEASE_BYTES);
  }

  /**
   * The configured storage quota or, if there is none, the size to which the store could grow on this disk. The
   * fallback must be realistic because it is exported as a metric, from which etcd's Prometheus alerts compute how full
   * the store is.
   */
  get quotaBytes(): number {
    return this.#config.space.quotaBytes ?? this.#maxBytesThatFitOnDisk?.segments ?? Number.MAX_SAFE_INTEGER;
  }

  /** The history's current size plus the free disk space. */
  get historyPlusFreeDiskBytes(): number {
    return this.#maxBytesThatFitOnDisk?.history ?? Infinity;
  }

  /**
   * The storage quota minus the size of the live keys; the result may be negative. It is Infinity unless this cluster
   * is a standby and has a quota.
   */
  get quotaBytesLeftOnStandby(): number {
    const { store, clusterInfo } = this.#machine;
    const { quotaBytes } = this.#config.space;
    if (quotaBytes === null || !clusterInfo.isStandby) return Infinity;
    return quotaBytes - (store.liveAndHistoryBytes - store.history.retainedBytes);
  }

  /**
   * Returns whether a standby's storage quota allows a replication command. History does not count, because it can be
   * compacted. A full copy is always allowed, because it replaces all keys.
   */
  quotaAllowsStandbyUpdate({ action }: StandbyUpdate): boolean {
    return action !== "apply" || this.quotaBytesLeftOnStandby >= 0;
  }

  /** The used fraction of the storage quota or of the index's memory limit, whichever is higher. */
  get usedFractionOfTightestLimit(): number {
    const { liveAndHistoryBytes, memoryBytes } = this.#machine.store;
    return Math.max(
      liveAndHistoryBytes / (this.#config.space.quotaBytes ?? Infinity),
      memoryBytes / this.maxIndexBytes,
    );
  }

  /**
   * The usage to compare with `quotaBytes`. Without a configured quota, `quotaBytes` is what fits on the disk, so
   * garbage in the segment files counts too.
   */
  get quotaUsageBytes(): number {
    const { liveAndHistoryBytes, segments } = this.#machine.store;
    return this.#config.space.quotaBytes === null ? segments.totalBytes : liveAndHistoryBytes;
  }

  /** Why new keys are refused; null if they are not. */
  get reasonToRefuseNewKeys(): ExhaustedResource | null {
    const { store } = this.#machine;
    if (store.keys.bufferCount >= KEY_BUFFER_COUNT_SOFT_LIMIT) return "keyBuffers";
    return store.memoryBytes >= this.maxIndexBytes &&
      Math.min(this.#indexBytesIgnoringJustDeletedKeys(), this.#indexBytesIgnoringCompactedVersions()) >=
        this.maxIndexBytes
      ? "memory"
      : null;
  }

  /** Returns the space limit that the command would exceed, or null if the command may be proposed. */
  limitThatCommandWouldExceed(command: Command): ExhaustedResource | null {
    const { store, clusterInfo } = this.#machine;
    const { quotaBytes } = this.#config.space;
    if (
      command.kind === "grantLease" &&
      store.leases.size >= this.#maxLeases &&
      !store.leases.has(command.lease)
    )
      return "leases";
    const shortage = this.reasonToRefuseNewKeys;
    // During a NOSPACE alarm, propose the command and leave the refusal to the state machine. The command may be a
    // retry of a write that has already succeeded. The state machine recognizes such a retry, and does not refuse it.
    if ((quotaBytes === null && shortage === null) || clusterInfo.hasOutOfSpaceAlarm || !mayAddData(command))
      return null;
    if (command.kind === "standby") return this.quotaAllowsStandbyUpdate(command.step) ? null : "quota";
    const puts = possiblePuts(command);
    let bytes = 0;
    for (const put of puts) bytes += put.key.length + ((put.valueBytes ?? put.value)?.length ?? 0);
    if (store.liveAndHistoryBytes + bytes > (quotaBytes ?? Infinity)) return "quota";
    if (shortage !== null) for (const { key } of puts) if (store.get(key) === null) return shortage;
    return null;
  }

  /**
   * Frees compacted versions if a command does not fit. Resolves to the reason to refuse the command, or to null if it
   * may be proposed.
   *
   * A command that exceeds the quota may be a retry of a write that has already taken effect. So this only raises the
   * NOSPACE alarm, and leaves it to the state machine to refuse a new write. The result is "quota" only if raising the
   * alarm failed.
   */
  async reclaimSpaceOrRefuseCommand(
    command: Command,
  ): Promise<"quota" | { readonly message: string } | null> {
    if (this.limitThatCommandWouldExceed(command) !== null) await this.#actions.freeCompactedVersions();
    const shortage = this.limitThatCommandWouldExceed(command);
    if (shortage === null) return null;
    if (shortage === "leases") {
      const what = `server ${this.#memberId} has memory for ${this.#maxLeases} leases`;
      return { message: `no new leases: ${what}. Let keys share a lease, revoke some, or add memory` };
    }
    if (shortage === "keyBuffers") {
      const limit = `${KEY_BUFFER_COUNT_SOFT_LIMIT} buffers, each for 64 KiB of keys or one key above 16 KiB`;
      return {
        message: `no new keys: the index of server ${this.#memberId} has reached its limit of ${limit}. Delete keys and compact`,
      };
    }
    if (shortage === "memory") {
      const what = `the index of server ${this.#memberId} has reached its limit of ${this.maxIndexBytes} bytes of memory`;
      return { message: `no new keys: ${what}. Delete keys and compact, or add memory` };
    }
    const alarm = { member: alarmMemberId(this.#memberId), type: NO_SPACE_ALARM };
    const change = { kind: "alarm", alarm, isActive: true } as const;
    this.#pendingAlarmProposal ??= this.#actions
      .propose({ kind: "clusterInfo", change, request: null, routed: null })
      .finally(() => (this.#pendingAlarmProposal = null));
    await this.#pendingAlarmProposal;
    return this.#machine.clusterInfo.hasOutOfSpaceAlarm ? null : "quota";
  }

  /**
   * Returns an upper bound of the index's memory use once all compacted versions are freed.
   *
   * A reader may still need those versions, for example to answer a large deletion. If they counted, the next new key
   * would evict that reader. pin-limit.ts bounds how far the index grows meanwhile.
   */
  #indexBytesIgnoringCompactedVersions(): number {
    const { history, versions, keyCount, compactedRevision, memoryBytes } = this.#machine.store;
    // Each change keeps at most two versions besides the live ones: the version that it replaced, and a tombstone. The
    // changes of the compacted revision keep only the tombstone.
    const changesSince = (revision: number): number => history.end - history.firstChangeSince(revision);
    const needed = keyCount + changesSince(compactedRevision) + changesSince(compactedRevision + 1);
    return memoryBytes - ROW_BYTES * Math.max(0, versions.count - needed);
  }

  /**
   * Estimates the index's memory use, excluding the keys that the latest revision deleted.
   *
   * Suppose that the index is full, and a user deletes all keys and compacts. A compaction keeps the latest revision's
   * changes, so the keys stay in memory until there is a newer revision. If they counted, every put would be refused,
   * and there would never be a newer revision.
   */
  #indexBytesIgnoringJustDeletedKeys(): number {
    const { history, versions, revision, memoryBytes } = this.#machine.store;
    const endsWithDeletion =
      history.length > 0 && !versions.versionHasValue(history.versionIdOf(history.end - 1));
    return endsWithDeletion
      ? memoryBytes * (1 - (history.end - history.firstChangeSince(revision)) / versions.count)
      : memoryBytes;
  }
}
