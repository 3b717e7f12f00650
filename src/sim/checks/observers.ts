/**
 * Wrappers for the state machine, the storage and the transport of a server. They forward every call, and report it to
 * the invariant checks.
 */
import { CORRUPT_ALARM } from "../../engine/kv/cluster-info.ts";
import { KvStateLoader } from "../../engine/kv/state/kv-state-loader.ts";
import type { Command, PutManyCommand } from "../../engine/kv/commands/command.ts";
import type { KvState } from "../../engine/kv/state/kv-state.ts";
import { KvStateMachine, type ApplyResult } from "../../engine/kv/state-machine.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { FULL_KEY_RANGE } from "../../engine/kv/store/revision-store.ts";
import type { PeerReply, PeerRequest } from "../../engine/node/peer-message.ts";
import type { Transport } from "../../engine/node/transport.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { LogIndex, MemberId, Term } from "../../engine/raft/entry.ts";
import type { LogPosition } from "../../engine/raft/snapshot-position.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import type { ServerPaths } from "../../engine/storage/server-files.ts";
import type { IncomingSnapshot, SnapshotWriter, Storage } from "../../engine/storage/storage.ts";
import { keyVersionListsIn } from "../../engine/kv/txn/result-codec.ts";
import type { OperationResult } from "../../engine/kv/txn/transaction.ts";
import type { SimEnvironment } from "../environment.ts";
import type { FaultCounter } from "../faults/fault-kinds.ts";
import type { PeerTrafficChecker } from "./bounded-queues.ts";
import type { InvariantCheckers } from "./checks.ts";
import { readCheckpoint } from "./durable-checkpoint.ts";
import type { ObservedNode } from "./raft/raft-invariants.ts";
import { check } from "./violation.ts";

export class ObservedStateMachine extends KvStateMachine {
  readonly #serverId: MemberId;
  readonly #checks: InvariantCheckers;
  /** Counts the events that invalidate pinned revisions, such as a snapshot replacing the state. */
  pinInvalidationCount = 0;
  /** The command that is being applied over several steps, if any. */
  #commandInProgress: Command | null = null;

  readonly #faultCounter: FaultCounter;
  readonly #maxKeysPerLeaf: number;

  constructor(
    id: MemberId,
    checks: InvariantCheckers,
    { settings, faultCounter }: Pick<SimEnvironment, "settings" | "faultCounter">,
  ) {
    super(settings.retryWindow, settings.store);
    this.#serverId = id;
    this.#checks = checks;
    this.#faultCounter = faultCounter;
    this.#maxKeysPerLeaf = settings.leafKeys;
    this.store.keyIndex.maxKeysPerLeaf = settings.leafKeys;
  }

  override beginApply(index: LogIndex, command: Command): ApplyResult | null {
    const { revision } = this;
    const result = super.beginApply(index, command);
    if (result !== null) {
      this.#checkAppliedCommand(index, command, result);
      return result;
    }
    this.#commandInProgress = command;
    this.#checks.onApplyBegin(index, command);
    this.#faultCounter.increment("appliedInSteps");
    this.#checkPartialApplyInvisible(revision);
    return null;
  }

  /** Checks that readers see the previous revision while an entry is only partly applied (rule G8). */
  #checkPartialApplyInvisible(revision: Revision): void {
    const { store } = this;
    const seen = [...store.versionsAt(FULL_KEY_RANGE, store.revision)].filter(
      (version) => version !== null,
    ).length;
    check("Revisions", store.revision === revision && seen === store.keyCount, () => {
      return `server ${this.#serverId} shows a part of entry ${this.appliedIndex + 1}: ${seen} of ${store.keyCount} keys at revision ${store.revision}`;
    });
  }

  override resumeApply(): ApplyResult | null {
    const result = super.resumeApply();
    const command = this.#commandInProgress;
    if (result === null || command === null) return result;
    this.#commandInProgress = null;
    this.#checkAppliedCommand(this.appliedIndex, command, result);
    return result;
  }

  #checkAppliedCommand(index: LogIndex, command: Command, result: ApplyResult): void {
    const alarm = this.clusterInfo.alarms.find(({ type }) => type === CORRUPT_ALARM);
    check(
      "Equal hashes",
      alarm === undefined,
      () => `entry ${index} raises the alarm CORRUPT for member ${alarm?.member}`,
    );
    this.#checks.onApplied(this.#serverId, index, command, result);
    if (result.kind === "applied" && result.long !== undefined && this.#hasLostValue(result.long))
      this.#checks.stateMachineChecker.onCachedResponseLost(index);
    this.#checks.stateMachineChecker.stampChecker.checkLatestStamp(this.#serverId, this.store);
    if (command.kind === "putMany" && result.kind === "applied") this.#checkPutManyApplied(index, command);
  }

  #hasLostValue(result: OperationResult): boolean {
    const { unrepaired } = this.store.segments.damagedValues;
    return keyVersionListsIn(result).some((list) =>
      [...list].some(({ id }) => unrepaired.get(id)?.intactCopySearchState === "lost"),
    );
  }

  /** Checks that all writes of a batch took effect. If the batch writes a key several times, the last write wins. */
  #checkPutManyApplied(index: LogIndex, { writes }: PutManyCommand): void {
    for (const [key, value] of new Map(writes.map(({ key, value }) => [key, value]))) {
      const found = this.get(key);
      check("State Machine Safety", found === value, () => {
        return `server ${this.#serverId} applied the batch of entry ${index}, and ${key} is ${found}, not ${value}`;
      });
    }
  }

  override skipNonCommandEntry(index: LogIndex): void {
    super.skipNonCommandEntry(index);
    this.#checks.stateMachineChecker.onNonCommandEntry(index);
  }

  override restore(state: KvState): void {
    check("Server invariants", state.appliedIndex >= this.appliedIndex, () => {
      return `server ${this.#serverId} has applied entry ${this.appliedIndex} and goes back to snapshot ${state.appliedIndex}`;
    });
    super.restore(state);
    this.store.keyIndex.maxKeysPerLeaf = this.#maxKeysPerLeaf;
    this.#commandInProgress = null;
    this.pinInvalidationCount += 1;
    this.#checks.stateMachineChecker.checkState(this.#serverId, this);
  }
}

/** Only one snapshot in this many is compared by digest. Comparing all would double the cost of a run. */
const SNAPSHOTS_PER_DIGEST_CHECK = 8;

export interface StorageCheckDependencies {
  readonly id: MemberId;
  readonly checks: InvariantCheckers;
  readonly node: () => ObservedNode;
  readonly faultCounter: FaultCounter;
  readonly filePaths: ServerPaths;
  /** Returns the files as they would be after a power loss now. Returns null if the simulator has damaged them on purpose. */
  readonly filesAfterPowerLoss: () => FileSystem | null;
  /** Called when `Storage` has reported that a group of writes is durable. */
  readonly onPersisted: () => void;
}

export function wrapStorageWithChecks(storage: Storage, observer: StorageCheckDependencies): Storage {
  const { id, checks, node, faultCounter, filePaths, filesAfterPowerLoss, onPersisted } = observer;
  let snapshots = 0;
  const checkCheckpoint = async (): Promise<void> => {
    const fs = filesAfterPowerLoss();
    const state = fs === null ? null : await readCheckpoint(fs, filePaths, id);
    if (state !== null)
      checks.stateMachineChecker.checkCheckpoint(id, state, snapshots % SNAPSHOTS_PER_DIGEST_CHECK === 1);
  };
  return {
    get snapshotInfo() {
      return storage.snapshotInfo;
    },
    get snapshotFile() {
      return storage.snapshotFile;
    },
    get logBytes() {
      return storage.logBytes;
    },
    get hasDamagedValues() {
      return storage.hasDamagedValues;
    },
    replacedFiles: storage.replacedFiles,
    oldestIndexWithinBytesOf: (index, maxBytes) => storage.oldestIndexWithinBytesOf(index, maxBytes),
    continueVerifyingCheckpoint: () => storage.continueVerifyingCheckpoint(),
    readLog: async (from, limits) => {
      const read = await storage.readLog(from, limits);
      if (read !== null && from < node().status().firstLogIndex) faultCounter.increment("oldEntriesSent");
      for (const entry of read?.entries ?? []) checks.checkEntryFromDisk(id, entry);
      return read;
    },
    writeBufferedSegmentData: (segments) => storage.writeBufferedSegmentData(segments),
    flushDirtySegmentPages: (minBytes) => storage.flushDirtySegmentPages(minBytes),
    lookUpCopyOfDamagedValue: (name) => storage.lookUpCopyOfDamagedValue(name),
    scrubNextChunk: () => storage.scrubNextChunk(),
    fileScrubber: storage.fileScrubber,
    persist: async (persist) => {
      checks.onPersistBegin(id, persist, node());
      const before = storage.snapshotInfo;
      await storage.persist(persist);
      const after = storage.snapshotInfo;
      if (after !== before && after?.position.index === before?.position.index)
        faultCounter.increment("checkpointRepeated");
      if (after !== before && storage.snapshotFile?.hasKeys === false) await checkCheckpoint();
      checks.expectedDiskOf(id).onPersisted(persist);
      onPersisted();
    },
    prepareSnapshot: async (position, configuration) => {
      checks.checkSnapshot(id, position, configuration);
      const writer = await storage.prepareSnapshot(position, configuration);
      snapshots += 1;
      if (snapshots % SNAPSHOTS_PER_DIGEST_CHECK !== 1) return writer;
      return observeSnapshotWriter(writer, (sections) =>
        checks.stateMachineChecker.checkState(id, decodeSnapshotState(position, sections)),
      );
    },
    receiveSnapshot: async (info) =>
      observeIncomingSnapshot(await storage.receiveSnapshot(info), faultCounter, (configuration) =>
        checks.checkSnapshot(id, info.position, configuration),
      ),
    saveCommitIndex: (...args) => storage.saveCommitIndex(...args),
    openPreparedSnapshot: () => storage.openPreparedSnapshot(),
    openSnapshot: () => storage.openSnapshot(),
    close: (keepsValues) => storage.close(keepsValues),
  };
}

/**
 * Wraps a snapshot writer, so that `onFinish` gets the sections of a full snapshot just before the writer finishes.
 * `onFinish` is not called for a checkpoint, whose sections contain no keys. `wrapStorageWithChecks` checks a
 * checkpoint by reading it back from the disk.
 */
function observeSnapshotWriter(
  writer: SnapshotWriter,
  onFinish: (sections: readonly string[]) => void,
): SnapshotWriter {
  const sections: string[] = [];
  let hasKeys = true;
  return {
    includeSegments: (segments) => {
      hasKeys = false;
      return writer.includeSegments(segments);
    },
    append: async (section) => {
      sections.push(section);
      await writer.append(section);
    },
    finish: async () => {
      if (hasKeys) onFinish(sections);
      await writer.finish();
    },
    abandon: () => writer.abandon(),
  };
}

/** Wraps an incoming snapshot, so that `onFinish` gets its membership configuration when the transfer completes. */
function observeIncomingSnapshot(
  incoming: IncomingSnapshot,
  faults: FaultCounter,
  onFinish: (configuration: Configuration) => void,
): IncomingSnapshot {
  return {
    info: incoming.info,
    get nextOffset() {
      return incoming.nextOffset;
    },
    append: async (data) => {
      const end = incoming.nextOffset + data.length;
      await incoming.append(data);
      if (incoming.nextOffset > end) faults.increment("segmentReused");
    },
    finish: async () => {
      const content = await incoming.finish();
      onFinish(content.configuration);
      return content;
    },
    abandon: () => incoming.abandon(),
  };
}

/** Returns the state that a snapshot holds. */
function decodeSnapshotState({ index }: LogPosition, sections: readonly string[]): KvState {
  const loader = new KvStateLoader(index);
  const refusal = sections
    .map((section) => loader.loadSectionOrReturnError(section))
    .find((why) => why !== null);
  const state = refusal === undefined ? loader.finish() : null;
  check("State Machine Safety", state !== null, () => {
    return `snapshot ${index} is invalid: ${refusal ?? "incomplete"}`;
  });
  return state ?? new KvStateMachine();
}

export interface ObservedServer {
  readonly id: MemberId;
  /** The server's Raft node; null while the server is down. */
  readonly node: ObservedNode | null;
  /** Whether the node has stopped handling messages. */
  readonly isStopping: boolean;
}

export function observeTransport(
  transport: Transport,
  server: ObservedServer,
  checks: InvariantCheckers,
  queues: PeerTrafficChecker,
): Transport {
  const { id } = server;
  return {
    ...transport,
    send: (to, request, settle) => {
      checks.checkOwnVoteIfRequestVote(id, request);
      if (request.kind === "timeoutNow" && server.node !== null)
        checks.leaderTransferChecker.onTimeoutNowSent(server.node, to);
      const onOutcome = queues.onSend(to, request);
      const onReply = checks.readIndexChecker.onSend(id, to, request);
      transport.send(to, request, (reply) => {
        onOutcome();
        onReply(reply);
        if (
          reply !== null &&
          reply.kind !== "hashStateReply" &&
          reply.kind !== "fetchValuesReply" &&
          reply.kind !== "versionsReply"
        )
          checks.timeoutChecker.onPeerResponse(id, to);
        settle(reply);
        if (server.node !== null && !server.isStopping)
          checks.checkTermAdopted(termToAdoptFromReply(reply), server.node.status());
      });
    },
    setPeers: (peers) => {
      queues.setPeers(peers);
      transport.setPeers(peers);
    },
  };
}

/** Returns the term that a server must adopt when it receives this reply, or 0 if there is none. */
function termToAdoptFromReply(reply: PeerReply | null): Term {
  switch (reply?.kind) {
    case "appendEntriesReply":
    case "timeoutNowReply":
      return reply.term;
    case "requestVoteReply":
      // Only a rejection can reveal a newer term. A granted vote or pre-vote just echoes the term of the request.
      return reply.voteGranted ? 0 : reply.term;
    default:
      // Other replies need not change the term at once. That includes the reply to a snapshot chunk, which reaches the
      // Raft core only later.
      return 0;
  }
}

/** Returns the term that a server must enter when it handles the request, or 0. */
export function termToAdoptFromRequest(request: PeerRequest): Term {
  switch (request.kind) {
    case "appendEntries":
    case "timeoutNow":
      return request.term;
    case "requestVote":
      return request.preVote ? 0 : request.term;
    default:
      return 0;
  }
}
