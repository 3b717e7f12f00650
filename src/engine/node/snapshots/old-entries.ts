/**
 * Brings a follower's log up to the entry of a checkpoint, with entries that the core has discarded and the disk still has
 * (storage/log/kept-log.ts). That spares the follower a second index. They go out as AppendEntries, one message at a time, which the core
 * does not know of. That is safe because all of them are committed, so no leader has others (S7).
 */
import { entryByteLength, type LogIndex, type MemberId } from "../../raft/entry.ts";
import type { AppendEntries, AppendEntriesReply, InstallSnapshot } from "../../raft/message.ts";
import type { OldEntries } from "../../storage/log/kept-log.ts";
import type { CancellableWaits } from "./cancellable-waits.ts";
import type { NodeContext } from "../node-parts.ts";

/** The transfer that the entries take the place of. */
export interface Carrier {
  readonly waits: CancellableWaits;
  /** The size of its chunks. */
  readonly maxBytes: number;
  readonly mayContinue: () => boolean;
  /** Resolves when so many bytes may be sent. */
  readonly pace: (bytes: number) => Promise<void>;
}

/**
 * Resolves to "done" when the follower durably has the entry of `request.snapshot`, to "unavailable" if it needs the checkpoint, and
 * to "interrupted" if it does not reply or `mayContinue` is false. Rejects with RaftKvError if a file cannot be read.
 */
export async function sendOldEntries(
  node: NodeContext,
  to: MemberId,
  request: InstallSnapshot,
  { waits, maxBytes, mayContinue, pace }: Carrier,
): Promise<"done" | "unavailable" | "interrupted"> {
  const { storage, raftOptions } = node;
  const through = request.snapshot.index;
  // Messages begin as small as the core's and grow, so that every attempt makes progress on a slow link, too.
  let bytes = Math.min(maxBytes, raftOptions.maxBatchBytes);
  const read = (from: LogIndex): Promise<OldEntries | null> => {
    const limits = { through, maxEntries: raftOptions.maxBatchEntries, maxBytes: bytes };
    bytes = Math.min(maxBytes, 2 * bytes);
    return storage.readLog(from, limits);
  };
  // The first message has no entries. Its refusal says where the follower's log ends.
  let next: OldEntries | null = { previous: request.snapshot, entries: [] };
  while (next !== null) {
    await pace(next.entries.reduce((sum, entry) => sum + entryByteLength(entry), 0));
    if (!mayContinue()) return "interrupted";
    const message = messageOf(request, next);
    const reply = await waits.until<AppendEntriesReply | null>((done) => send(node, to, message, done));
    if (reply?.term !== request.term) return "interrupted";
    const lastIndex: number = next.previous.index + next.entries.length;
    if (reply.success && lastIndex === through) return "done";
    if (reply.success) next = await read(lastIndex + 1);
    else if (next.entries.length > 0 || reply.conflict?.term !== 0) next = null;
    else next = reply.conflict.index > through ? null : await read(reply.conflict.index);
  }
  return "unavailable";
}

function messageOf({ term, leaderId }: InstallSnapshot, { previous, entries }: OldEntries): AppendEntries {
  return {
    kind: "appendEntries",
    term,
    leaderId,
    prevLogIndex: previous.index,
    prevLogTerm: previous.term,
    entries,
    leaderCommit: previous.index + entries.length,
    round: 0,
  };
}

function send(
  { transport, raft, wake }: NodeContext,
  to: MemberId,
  message: AppendEntries,
  done: (reply: AppendEntriesReply | null) => void,
): void {
  transport.send(to, message, (reply) => {
    if (reply?.kind !== "appendEntriesReply") return done(null);
    if (reply.term > message.term) {
      raft.handleReply(to, message, reply);
      wake();
    }
    done(reply);
  });
}
