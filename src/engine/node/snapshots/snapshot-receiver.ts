/**
 * Receives a snapshot from the leader in the background:
 *
 *   1. Append each chunk to a file.
 *   2. When the file is complete: make it durable, check it, and read the state.
 *   3. Pass an InstallSnapshot request to the core. If the core installs the snapshot, the driver loads its state.
 *
 * Nothing changes before step 3. So a crash, a broken transfer or a damaged file leaves this server as it was (rule S4).
 *
 * One snapshot is received at a time. A chunk of the same snapshot continues the transfer, whichever leader sends it
 * (rule S6). A chunk of a different snapshot starts a new transfer, if that snapshot is newer or comes from a later
 * leader.
 */
import { declarePendingWork } from "../../../base/process/pending-work.ts";
import { assert } from "../../../base/assert.ts";
import { stoppingError, describeError, RaftKvError } from "../../../base/errors.ts";
import type { KvState } from "../../kv/state/kv-state.ts";
import type { Configuration } from "../../raft/configuration.ts";
import type { LogIndex, Term } from "../../raft/entry.ts";
import type { InstallSnapshot, Reply } from "../../raft/message.ts";
import type { LogPosition } from "../../raft/snapshot-position.ts";
import { isSameSnapshot, type SnapshotContent, type IncomingSnapshot } from "../../storage/storage.ts";
import { CancellableWaits } from "./cancellable-waits.ts";
import type { NodeContext } from "../node-parts.ts";
import { MAX_CHUNKS_IN_FLIGHT, type SnapshotChunk, type SnapshotChunkReply } from "../peer-message.ts";

/** How long snapshots are refused after one did not fit on the disk, to leave the remaining space to the log. */
const COOLDOWN_AFTER_DISK_FULL_MS = 2000;

/** The snapshot that is being received. */
interface SnapshotInProgress {
  readonly file: IncomingSnapshot;
  /** The latest term in which a leader has sent this snapshot. */
  leaderTerm: Term;
}

export class SnapshotReceiver {
  readonly #node: NodeContext;
  /** Passes a request to the core, and resolves to the core's reply. */
  readonly #submitToRaft: (request: InstallSnapshot) => Promise<Reply>;
  readonly #waits = new CancellableWaits();
  /** The tail of the promise chain that handles snapshot chunks one at a time. It never rejects. */
  #chunkQueueTail: Promise<unknown> = Promise.resolve();
  #queuedChunkCount = 0;
  #incoming: SnapshotInProgress | null = null;
  /** The received snapshot, while the Raft core decides whether to install it. */
  #pendingInstall: SnapshotContent | null = null;
  /** The index of the last snapshot that the core has installed. */
  #installedIndex: LogIndex = 0;
  #refuseSnapshotsUntilMs = 0;

  constructor(node: NodeContext, askCore: (request: InstallSnapshot) => Promise<Reply>) {
    this.#node = node;
    this.#submitToRaft = askCore;
    declarePendingWork("queued chunks of snapshots", () => this.#queuedChunkCount);
  }

  /**
   * Writes a chunk, and resolves to the reply. The reply to the last chunk waits until the snapshot is installed and
   * durable. Rejects with RaftKvError "overloaded" or "diskFull", or with "unavailable" if the server stops.
   */
  handle(chunk: SnapshotChunk): Promise<SnapshotChunkReply> {
    if (this.#queuedChunkCount >= MAX_CHUNKS_IN_FLIGHT) {
      return Promise.reject(new RaftKvError("overloaded", "too many chunks of snapshots wait"));
    }
    this.#queuedChunkCount += 1;
    return this.#enqueue(() => this.#receive(chunk)).finally(() => (this.#queuedChunkCount -= 1));
  }

  /** Returns the state of the snapshot that the core has installed. */
  takeReceivedState(position: LogPosition): KvState {
    const offered = this.#pendingInstall;
    assert(
      offered !== null &&
        offered.info.position.index === position.index &&
        offered.info.position.term === position.term,
      `the core installs snapshot ${position.index}, which it was not given`,
    );
    this.#pendingInstall = null;
    this.#incoming = null;
    this.#installedIndex = position.index;
    return offered.state;
  }

  /** Drops a partly received snapshot if the log has caught up meanwhile. Called during housekeeping. */
  discardIfObsolete(): void {
    if (this.#incoming === null || this.#queuedChunkCount > 0 || !this.#isSnapshotObsolete(this.#incoming))
      return;
    this.#enqueue(async () => {
      if (this.#incoming !== null && this.#isSnapshotObsolete(this.#incoming))
        await this.#discardPartialSnapshot();
    }).catch((error: unknown) => this.#node.fail(error));
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#waits.cancel();
    await this.#enqueue(() => this.#discardPartialSnapshot());
  }

  /** Runs `step` after all earlier steps. */
  #enqueue<T>(step: () => Promise<T>): Promise<T> {
    const result = this.#chunkQueueTail.then(step);
    this.#chunkQueueTail = result.catch(() => null);
    return result;
  }

  async #receive(chunk: SnapshotChunk): Promise<SnapshotChunkReply> {
    const { raft, clock } = this.#node;
    if (this.#waits.isCancelled) throw stoppingError();
    if (chunk.term < raft.status().currentTerm) return this.#buildChunkReply(0);
    // This server already has the snapshot's last entry, so the core can reply without the data.
    if (this.#hasEntry(chunk.info.position)) return this.#requestInstall(chunk, []);
    if (clock.nowMs() < this.#refuseSnapshotsUntilMs)
      throw new RaftKvError("diskFull", "no disk space for a snapshot; retry later");
    try {
      const file = await this.#getOrCreateFileFor(chunk);
      if (file === null) return this.#buildChunkReply(0);
      if (chunk.offset === file.nextOffset && chunk.data.length > 0) await file.append(chunk.data);
      this.#node.diskSpace.lackedSpaceForSnapshot = false;
      if (file.nextOffset < file.info.totalBytes) return this.#buildChunkReply(file.nextOffset);
      return await this.#finish(chunk, file);
    } catch (error) {
      return this.#handleError(chunk, error);
    }
  }

  /** Returns the file to append a chunk to, or null if the chunk belongs to a superseded snapshot. */
  async #getOrCreateFileFor({ info, term, leaderId }: SnapshotChunk): Promise<IncomingSnapshot | null> {
    const { storage, onEvent } = this.#node;
    if ((storage.snapshotInfo?.position.index ?? 0) < this.#installedIndex) {
      throw new RaftKvError("overloaded", "another snapshot is being installed; retry later");
    }
    const incoming = this.#incoming;
    if (incoming !== null) {
      if (isSameSnapshot(incoming.file.info, info)) {
        incoming.leaderTerm = Math.max(incoming.leaderTerm, term);
        return incoming.file;
      }
      const isOlder = info.position.index < incoming.file.info.position.index;
      if (term < incoming.leaderTerm || (term === incoming.leaderTerm && isOlder)) return null;
      await this.#discardPartialSnapshot();
    }
    const file = await storage.receiveSnapshot(info);
    this.#incoming = { file, leaderTerm: term };
    onEvent({ kind: "snapshotReceiving", from: leaderId, index: info.position.index });
    return file;
  }

  async #finish(chunk: SnapshotChunk, file: IncomingSnapshot): Promise<SnapshotChunkReply> {
    const content = await file.finish();
    assert(this.#incoming?.file === file, "a discarded snapshot is never installed (rule S4)");
    this.#pendingInstall = content;
    try {
      const reply = await this.#requestInstall(chunk, content.configuration);
      assert(
        !reply.installed || (this.#node.storage.snapshotInfo?.position.index ?? 0) >= this.#installedIndex,
        "an installed snapshot is durable before it is acknowledged (rule S2)",
      );
      return reply;
    } finally {
      // If takeReceivedState was not called, the core did not need the snapshot.
      if (this.#pendingInstall !== null) await this.#discardPartialSnapshot();
      this.#pendingInstall = null;
    }
  }

  /**
   * Asks the Raft core to install the snapshot. If the log already has the snapshot's last entry, the core needs none
   * of the snapshot's content, and the caller passes an empty `configuration`.
   */
  async #requestInstall(
    { term, leaderId, info }: SnapshotChunk,
    configuration: Configuration,
  ): Promise<SnapshotChunkReply> {
    const snapshot = info.position;
    const request = { kind: "installSnapshot", term, leaderId, snapshot, configuration } as const;
    const reply = await this.#waits.waitForCallback<Reply>(
      (done) => void this.#submitToRaftWithCallback(request, done),
    );
    if (reply === null) throw stoppingError();
    assert(reply.kind === "installSnapshotReply", "a reply of another kind");
    return {
      kind: "snapshotChunkReply",
      term: reply.term,
      nextOffset: reply.success ? info.totalBytes : 0,
      installed: reply.success,
    };
  }

  async #submitToRaftWithCallback(request: InstallSnapshot, done: (reply: Reply) => void): Promise<void> {
    done(await this.#submitToRaft(request));
  }

  /**
   * Discards an incoming snapshot that is damaged or does not fit on the disk. For a damaged snapshot, the reply asks
   * the leader to start again at offset 0.
   */
  async #handleError({ leaderId }: SnapshotChunk, error: unknown): Promise<SnapshotChunkReply> {
    const { clock, onEvent, fail } = this.#node;
    const code = error instanceof RaftKvError ? error.code : null;
    if (code === "overloaded" || code === "unavailable") throw error;
    if (code !== "diskFull" && code !== "corruption" && code !== "failedPrecondition") {
      fail(error);
      throw stoppingError();
    }
    onEvent({ kind: "snapshotRefused", from: leaderId, why: describeError(error) });
    await this.#discardPartialSnapshot();
    if (code !== "diskFull") return this.#buildChunkReply(0);
    this.#node.diskSpace.lackedSpaceForSnapshot = true;
    this.#refuseSnapshotsUntilMs = clock.nowMs() + COOLDOWN_AFTER_DISK_FULL_MS;
    throw error;
  }

  #buildChunkReply(nextOffset: number): SnapshotChunkReply {
    const { currentTerm: term } = this.#node.raft.status();
    return { kind: "snapshotChunkReply", term, nextOffset, installed: false };
  }

  async #discardPartialSnapshot(): Promise<void> {
    const incoming = this.#incoming;
    this.#incoming = null;
    await incoming?.file.abandon();
  }

  #isSnapshotObsolete({ file }: SnapshotInProgress): boolean {
    return this.#hasEntry(file.info.position);
  }

  /**
   * Returns whether this server has committed the given entry or has it in its log. If so, a snapshot that ends at that
   * entry is unnecessary.
   */
  #hasEntry({ index, term }: LogPosition): boolean {
    const { raft } = this.#node;
    return index <= raft.status().commitIndex || raft.termAt(index) === term;
  }
}
