/** Checks responses to clients: a write is acknowledged only once committed, and a read sees all acknowledged writes. */
import { nativePutsOf, type Command } from "../../engine/kv/commands/command.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import type { ApplyResult } from "../../engine/kv/state-machine.ts";
import type { LogIndex, MemberId } from "../../engine/raft/entry.ts";
import type { ExactlyOnceChecker } from "./applied-once.ts";
import { check } from "./violation.ts";

export class ClientResponseChecker {
  readonly #exactlyOnceChecker: ExactlyOnceChecker;
  #highestIndexAckedToClients: LogIndex = 0;
  #highestSeenRevision: Revision = 0;

  constructor(appliedOnce: ExactlyOnceChecker) {
    this.#exactlyOnceChecker = appliedOnce;
  }

  /** The highest log index of any write that has been acknowledged to a client. */
  get highestIndexAckedToClients(): LogIndex {
    return this.#highestIndexAckedToClients;
  }

  /** Checks that server `id` has applied a write before it acknowledges the write to a client. */
  checkWriteAck(id: MemberId, command: Command, result: ApplyResult, appliedIndex: LogIndex): void {
    const { kind } = result;
    // An alarm has refused the write or its first attempt, or the servers have forgotten its result.
    if (
      kind === "refused" ||
      kind === "expired" ||
      (kind === "repeated" && typeof result.answer === "string")
    )
      return;
    for (const { key, value } of nativePutsOf(command)) {
      const index = this.#exactlyOnceChecker.indexOfEntryThatWrote(value);
      // A call can arrive after its client has given up on it. The state machine no longer tracks the call, and cannot
      // tell whether it has run, so it drops the call as "repeated". That answer may be wrong, but no client receives
      // it. The linearizability check covers the answers that clients do receive.
      if (index === undefined && kind === "repeated") continue;
      check("Committed before acknowledged", index !== undefined, () => {
        return `a client is told that ${key} = ${value} is written, but no server has applied it`;
      });
      // Even if a retry has committed the write through a new leader, the old leader must apply the write itself before
      // acknowledging it.
      check("Committed before acknowledged", (index ?? 0) <= appliedIndex, () => {
        return `server ${id} reports that ${key} = ${value} is written, which is entry ${index}, but has applied only ${appliedIndex}`;
      });
      this.#highestIndexAckedToClients = Math.max(this.#highestIndexAckedToClients, index ?? 0);
    }
  }

  /**
   * Records the start of an etcd call. Returns a function that checks the response's revision: it must be at least the
   * highest revision that any client had seen before the call.
   */
  beginRevisionCheck(): (revision: Revision) => void {
    const seenBefore = this.#highestSeenRevision;
    return (revision) => {
      check("Linearizable reads", revision >= seenBefore, () => {
        return `a response has revision ${revision}; a client had seen ${seenBefore} before the call`;
      });
      this.#highestSeenRevision = Math.max(this.#highestSeenRevision, revision);
    };
  }

  /**
   * Checks that a read sees every write acknowledged before it arrived (rules L1 to L4). `acknowledgedBefore` is the
   * value of `highestIndexAckedToClients` at that time.
   */
  checkRead(id: MemberId, acknowledgedBefore: LogIndex, appliedIndex: LogIndex): void {
    check("Linearizable reads", appliedIndex >= acknowledgedBefore, () => {
      return `server ${id} answers a read with the state after entry ${appliedIndex}; entry ${acknowledgedBefore} was acknowledged before the read`;
    });
  }
}
