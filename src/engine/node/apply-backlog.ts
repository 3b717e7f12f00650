/**
 * Bounds the entries that a follower holds in memory. It keeps every entry until it has applied it, and can store them
 * faster than it applies them. So when the backlog exceeds the log window, it acknowledges entries only after it has
 * applied those that are committed. A leader sends only a few messages ahead of the acknowledgements, and so slows down.
 *
 * To Raft, a held reply is a slow one. Heartbeats are never held.
 */
import { declarePendingWork } from "../../base/process/pending-work.ts";
import { remove } from "../../base/remove.ts";
import { entriesByteLength, type LogIndex } from "../raft/entry.ts";
import { ENTRY_MEMORY_OVERHEAD_BYTES } from "../raft/log.ts";
import type { AppendEntries } from "../raft/message.ts";
import type { NodeContext } from "./node-parts.ts";
import type { PeerReply } from "./peer-message.ts";

interface HeldReply {
  readonly awaitedIndex: LogIndex;
  readonly send: () => void;
}

export class ApplyBacklog {
  readonly #node: NodeContext;
  /** The received messages whose last entry is not applied yet, in log order. */
  readonly #messages: { readonly lastIndex: LogIndex; readonly bytes: number }[] = [];
  #bytes = 0;
  readonly #heldReplies: HeldReply[] = [];

  constructor(node: NodeContext) {
    this.#node = node;
    // A repeated or replaced message rightly stays in the list until the next one arrives.
    declarePendingWork("bytes in the backlog of no message", () =>
      this.#messages.reduce((rest, { bytes }) => rest - bytes, this.#bytes),
    );
    declarePendingWork("replies that wait for applying", () => this.#heldReplies.length);
  }

  /** Whether acknowledgements wait for applying. The leader must know, or it would blame itself for entries that do not arrive. */
  get isHoldingReplies(): boolean {
    return this.#heldReplies.length > 0;
  }

  /** Counts the entries of a request that the core has just handled. Returns its reply, which is held if the backlog is too long. */
  holdReplyIfFull(request: AppendEntries, reply: Promise<PeerReply>): Promise<PeerReply> {
    const lastIndex = request.prevLogIndex + request.entries.length;
    // These messages are sent again, or a new leader replaces them.
    while ((this.#messages.at(-1)?.lastIndex ?? 0) >= lastIndex)
      this.#bytes -= this.#messages.pop()?.bytes ?? 0;
    const bytes = entriesByteLength(request.entries) + request.entries.length * ENTRY_MEMORY_OVERHEAD_BYTES;
    this.#messages.push({ lastIndex, bytes });
    this.#bytes += bytes;
    return this.#bytes > (this.#node.raftOptions.windowBytes ?? Infinity) ? this.#hold(reply) : reply;
  }

  /** Called after entries were applied, or a snapshot was installed. */
  onApplied(): void {
    const { appliedIndex } = this.#node.machine;
    while ((this.#messages[0]?.lastIndex ?? Infinity) <= appliedIndex)
      this.#bytes -= this.#messages.shift()?.bytes ?? 0;
    while ((this.#heldReplies[0]?.awaitedIndex ?? Infinity) <= appliedIndex)
      this.#heldReplies.shift()?.send();
  }

  /** After an election timeout, the reply becomes a rejection. The leader would otherwise time out, and count this server as unreachable. */
  async #hold(pendingReply: Promise<PeerReply>): Promise<PeerReply> {
    const { raft, machine, clock, raftOptions, tickMs } = this.#node;
    const awaitedIndex = raft.status().commitIndex;
    const reply = await pendingReply;
    if (reply.kind !== "appendEntriesReply" || !reply.success || machine.appliedIndex >= awaitedIndex)
      return reply;
    return new Promise((resolve) => {
      const timer = clock.setTimer(raftOptions.electionTimeoutMinTicks * tickMs, () => {
        remove(this.#heldReplies, held);
        resolve({ ...reply, success: false });
      });
      const held: HeldReply = {
        awaitedIndex,
        send() {
          timer.cancel();
          resolve(reply);
        },
      };
      this.#heldReplies.push(held);
    });
  }
}
