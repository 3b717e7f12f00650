/**
 * Sends a snapshot to a follower when the Raft core issues an InstallSnapshot request. Several chunks are in flight
 * (chunk-window.ts), and each reply gives the offset that the follower needs next. An interrupted transfer of the same
 * snapshot can therefore resume.
 *
 * If the follower falls silent, the transfer keeps its snapshot open and waits for up to MAX_FOLLOWER_SILENCE_MS.
 * Giving up at once could lose the progress, because the core's next request may be for a newer snapshot.
 *
 * The core receives one reply per transfer, when the follower has installed the snapshot or reports a later term. A
 * transfer ends without a reply if leadership is lost, the snapshot is superseded, the wait times out, or the follower
 * keeps answering without making progress. The core then retries if necessary.
 */
import { assert } from "../../../base/assert.ts";
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import { describeError, RaftKvError } from "../../../base/errors.ts";
import { findMemberById } from "../../raft/configuration.ts";
import type { MemberId, Term } from "../../raft/entry.ts";
import type { InstallSnapshot, InstallSnapshotReply } from "../../raft/message.ts";
import { CancellableWaits } from "./cancellable-waits.ts";
import { ChunkWindow } from "./chunk-window.ts";
import type { NodeContext } from "../node-parts.ts";
import type { CatchUpBandwidthLimiter } from "./transfer-rate.ts";
import type { PeerReply, SnapshotChunk, SnapshotChunkReply } from "../peer-message.ts";
import type { SnapshotSource } from "../../storage/snapshot/snapshot-stream.ts";

/** A transfer is given up after this many messages in a row without progress. */
const MAX_FAILED_ATTEMPTS = 5;
const BACKOFF: Backoff = { firstMs: 50 };
/** How long a transfer that has begun waits for a silent follower. Meanwhile the files of its snapshot stay on the disk. */
export const MAX_FOLLOWER_SILENCE_MS = 60_000;

/** Chunks are sized to be answered this long after a round trip, so an interruption loses little. */
const TARGET_CHUNK_DURATION_MS = 1000;
const MIN_CHUNK_BYTES = 32 * 1024;

/** Keeps chunks small under a low rate limit, so that each occupies the link only briefly. */
const MIN_CHUNKS_PER_SECOND = 32;

const NO_DATA = new Uint8Array(0);

interface SnapshotTransfer {
  readonly to: MemberId;
  readonly request: InstallSnapshot;
  done: Promise<void>;
}

export class SnapshotSender {
  readonly #node: NodeContext;
  readonly #waits = new CancellableWaits();
  /** The latest snapshot transfer to each follower. It may still be waiting for the previous transfer to end. */
  readonly #transfers = new Map<MemberId, SnapshotTransfer>();
  readonly #rateLimiter: CatchUpBandwidthLimiter;
  readonly #onDiskReadFailed: () => void;

  constructor(node: NodeContext, rate: CatchUpBandwidthLimiter, onUnreadable: () => void) {
    this.#onDiskReadFailed = onUnreadable;
    this.#rateLimiter = rate;
    this.#node = node;
  }

  /**
   * Starts a snapshot transfer. When it ends, `settle` receives the reply for the Raft core, or null if the transfer
   * was abandoned.
   */
  send(to: MemberId, request: InstallSnapshot, settle: (reply: InstallSnapshotReply | null) => void): void {
    const previous = this.#transfers.get(to)?.done;
    const transfer: SnapshotTransfer = { to, request, done: Promise.resolve() };
    transfer.done = this.#runAfterPrevious(transfer, previous).then(settle);
    this.#transfers.set(to, transfer);
  }

  /** Resolves when this object no longer uses the storage. */
  async stop(): Promise<void> {
    this.#waits.cancel();
    await Promise.all([...this.#transfers.values()].map(({ done }) => done));
  }

  /** Runs a transfer after the previous one to the same follower has ended. Never rejects. */
  async #runAfterPrevious(
    transfer: SnapshotTransfer,
    previous: Promise<void> | undefined,
  ): Promise<InstallSnapshotReply | null> {
    await previous;
    try {
      return await this.#openAndSendSnapshot(transfer);
    } catch (error) {
      // An unreadable snapshot is not fatal, because this server's state in memory does not depend on the file.
      if (error instanceof RaftKvError) {
        this.#node.onEvent({ kind: "snapshotUnreadable", to: transfer.to, why: describeError(error) });
        this.#onDiskReadFailed();
      } else {
        this.#node.fail(error);
      }
      return null;
    } finally {
      if (this.#transfers.get(transfer.to) === transfer) this.#transfers.delete(transfer.to);
    }
  }

  async #openAndSendSnapshot(transfer: SnapshotTransfer): Promise<InstallSnapshotReply | null> {
    const { request } = transfer;
    if (!this.#isStillLeaderFor(request)) return null;
    const source = await this.#node.storage.openSnapshot();
    try {
      if (source !== null && isRequestedSnapshot(source, request))
        return await this.#sendChunks(transfer, source);
      // The requested snapshot is not yet the storage's current one. Normally the core retries until it is. On a full
      // disk, it cannot become current, so send it now to avoid a deadlock: this leader must hand over to an up-to-date
      // follower, and the follower cannot catch up without the snapshot.
      return this.#node.diskSpace.isFull ? await this.#sendPreparedSnapshot(transfer) : null;
    } finally {
      await source?.close();
    }
  }

  /** Sends a fully written snapshot that a full disk keeps from becoming the current one. */
  async #sendPreparedSnapshot(transfer: SnapshotTransfer): Promise<InstallSnapshotReply | null> {
    const source = await this.#node.storage.openPreparedSnapshot();
    if (source === null) return null;
    try {
      return isRequestedSnapshot(source, transfer.request) ? await this.#sendChunks(transfer, source) : null;
    } finally {
      await source.close();
    }
  }

  async #sendChunks(
    transfer: SnapshotTransfer,
    source: SnapshotSource,
  ): Promise<InstallSnapshotReply | null> {
    const window = new ChunkWindow(this.#node.clock, (chunk) => this.#sendChunk(transfer.to, chunk));
    try {
      return await this.#sendUntilInstalled(transfer, source, window);
    } finally {
      await window.drain();
    }
  }

  async #sendUntilInstalled(
    transfer: SnapshotTransfer,
    source: SnapshotSource,
    window: ChunkWindow,
  ): Promise<InstallSnapshotReply | null> {
    const { to, request } = transfer;
    const { term, leaderId, snapshot } = request;
    this.#node.onEvent({ kind: "snapshotSending", to, index: snapshot.index });
    const { info } = source;
    const { clock, snapshots, transport } = this.#node;
    const maxChunkBytes = this.#maxChunkBytes();
    let chunkBytes = snapshots.chunkBytes;
    let [offset, furthest, failedAttempts] = [0, 0, 0];
    let progressedAtMs = -Infinity;
    // At first, and after a lost message, send an empty chunk to ask the follower for its offset.
    let isProbing = true;
    while (failedAttempts < MAX_FAILED_ATTEMPTS && this.#isStillLeaderFor(request)) {
      if (window.hasRoom && window.endOffset !== info.totalBytes) {
        const from = window.endOffset ?? offset;
        const data = isProbing ? NO_DATA : await source.read(from, chunkBytes);
        await this.#waits.pause(clock, this.#rateLimiter.reserveAndGetDelayMs(data.length));
        window.send({ kind: "snapshotChunk", term, leaderId, info, offset: from, data });
        continue;
      }
      const { reply, bytes, elapsedMs } = await window.takeOutcome();
      const busyMs = Math.max(0, elapsedMs - (transport.roundTripMs?.(to) ?? 0));
      if (!isProbing) chunkBytes = Math.min(maxChunkBytes, nextChunkSizeBytes(bytes, busyMs));
      if (reply !== null && reply.term > term) return createInstallSnapshotReply(reply.term, false);
      if (reply?.installed === true) {
        this.#node.onEvent({ kind: "snapshotSent", to, index: snapshot.index });
        return createInstallSnapshotReply(term, true);
      }
      const hasAsked = isProbing;
      isProbing = reply === null;
      offset = Math.min(reply?.nextOffset ?? offset, info.totalBytes);
      if (offset > furthest) {
        failedAttempts = 0;
        furthest = offset;
        progressedAtMs = clock.nowMs();
      } else if (reply === null && this.#shouldRetryUnansweredChunk(transfer, progressedAtMs)) {
        await this.#waits.pause(this.#node.clock, backoffMs(BACKOFF, failedAttempts + 1));
        failedAttempts = Math.min(failedAttempts + 1, MAX_FAILED_ATTEMPTS - 2);
      } else if (hasAsked && reply?.nextOffset === 0 && furthest > 0) {
        // The follower has lost its partial file. End this transfer, so that the core starts a new one with the newest
        // snapshot.
        return null;
      } else if (!hasAsked || isProbing) {
        await this.#waits.pause(this.#node.clock, backoffMs(BACKOFF, failedAttempts + 1));
        failedAttempts += 1;
      }
    }
    return null;
  }

  #shouldRetryUnansweredChunk(transfer: SnapshotTransfer, progressedAtMs: number): boolean {
    const { clock, raft, diskSpace } = this.#node;
    return (
      clock.nowMs() - progressedAtMs < MAX_FOLLOWER_SILENCE_MS &&
      this.#transfers.get(transfer.to) === transfer &&
      !diskSpace.isFull &&
      findMemberById(raft.status().configuration, transfer.to) !== null
    );
  }

  #maxChunkBytes(): number {
    const { chunkBytes, checkpointChunkBytes = 0, transferBytesPerSecond } = this.#node.snapshots;
    if (this.#node.storage.snapshotFile?.hasKeys !== false) return chunkBytes;
    return Math.max(
      chunkBytes,
      Math.min(checkpointChunkBytes, Math.floor(transferBytesPerSecond / MIN_CHUNKS_PER_SECOND)),
    );
  }

  #isStillLeaderFor({ term }: InstallSnapshot): boolean {
    const { role, currentTerm } = this.#node.raft.status();
    return !this.#waits.isCancelled && role === "leader" && currentTerm === term;
  }

  async #sendChunk(to: MemberId, chunk: SnapshotChunk): Promise<SnapshotChunkReply | null> {
    const { transport } = this.#node;
    const reply = await this.#waits.waitForCallback<PeerReply | null>((done) =>
      transport.send(to, chunk, done),
    );
    if (reply?.kind === "snapshotChunkReply") return reply;
    assert(reply === null, "a reply of another kind");
    return null;
  }
}

function isRequestedSnapshot({ info: { position } }: SnapshotSource, { snapshot }: InstallSnapshot): boolean {
  return position.index === snapshot.index && position.term === snapshot.term;
}

/** Returns the size of the next chunk, given the previous chunk's size (`bytes`) and transfer time (`ms`). */
function nextChunkSizeBytes(bytes: number, ms: number): number {
  return Math.max(MIN_CHUNK_BYTES, Math.floor(bytes * Math.min(2, TARGET_CHUNK_DURATION_MS / ms)));
}

function createInstallSnapshotReply(term: Term, success: boolean): InstallSnapshotReply {
  return { kind: "installSnapshotReply", term, success };
}
