/**
 * Finds out when a server that has started has again every state that it may have served before (P12). That takes a bound: an
 * index that none of its earlier processes has served beyond. The end of its log is none, because a server applies committed
 * entries before they are on its own disk. These are:
 *
 *   - the index that a clean stop has saved
 *   - the end of the log of the only voter, without whose disk nothing is committed
 *   - any read index since the start, which covers everything that was committed before. It can be the index of a no-op that is
 *     lost with its leader, and an idle log never gets there. So the server asks again until it has reached one
 */
import { votersOf } from "../raft/configuration.ts";
import type { LogIndex } from "../raft/entry.ts";
import type { RaftOptions } from "../raft/options.ts";
import { Raft, type RaftStatus } from "../raft/raft.ts";
import { ORIGIN } from "../raft/snapshot-position.ts";
import type { Recovered } from "../storage/storage.ts";
import type { Timer } from "../../base/clock.ts";
import type { LinearizableReads } from "./linearizable-reads.ts";
import type { NodeContext } from "./node-parts.ts";

/** How far the commit hint may be behind. After a crash, only entries up to the hint are evidence of another history (D5). */
const HINT_MS = 100;
/** The end mark of the log is synced with every tenth hint. */
const HINTS_PER_SYNC = 10;
/** Between two requests for a read index. */
const RETRY_MS = 50;

export class StartupReadBarrier {
  readonly #context: NodeContext;
  readonly #reads: LinearizableReads;
  /** Infinity: the files give none. */
  readonly #boundOfFiles: LogIndex;
  readonly #commitIndexAtStart: LogIndex;
  readonly #replayed = Promise.withResolvers<void>();
  #isReplaying = true;
  #nextRequestMs = -Infinity;
  #hintedIndex: LogIndex;
  /** Set until the hint is written. */
  #hintTimer: Timer | null = null;
  #hintsSinceSync = 0;
  #hinting = Promise.resolve();
  #isHalted = false;

  constructor(context: NodeContext, reads: LinearizableReads, { committed }: Recovered) {
    const status = context.raft.status();
    this.#context = context;
    this.#reads = reads;
    this.#commitIndexAtStart = status.commitIndex;
    this.#hintedIndex = status.commitIndex;
    if (committed?.coversServed === true) this.#boundOfFiles = committed.index;
    else this.#boundOfFiles = isOnlyVoter(status) ? status.lastLogIndex : Infinity;
  }

  /** Once true, it stays so. */
  get hasResumed(): boolean {
    return this.#context.machine.appliedIndex >= this.#bound;
  }

  /** Resolves when everything is applied that was known to be committed at the start, or when the node halts. */
  get replayed(): Promise<void> {
    return this.#replayed.promise;
  }

  /** Called with the chores, after entries are applied. */
  update(status: RaftStatus): void {
    const { machine } = this.#context;
    // The member that has a copy of a damaged value may itself wait for one from this member, so the ports must open.
    if (this.#isReplaying && (machine.appliedIndex >= this.#commitIndexAtStart || machine.awaited !== null)) {
      this.#isReplaying = false;
      this.#replayed.resolve();
    }
    if (this.#boundOfFiles === Infinity && !this.hasResumed && status.leaderId !== null)
      this.#requestReadIndex();
    this.#planHint(status);
  }

  /** Called when more of the log is durable. */
  persisted(): void {
    if (this.#hintTimer === null) this.#planHint(this.#context.raft.status());
  }

  halt(): void {
    this.#isHalted = true;
    this.#hintTimer?.cancel();
    this.#replayed.resolve();
  }

  /** Called at a clean stop, when nothing is applied any more and the log is written. */
  async saveStop(): Promise<void> {
    const { machine, raft } = this.#context;
    await this.#hinting;
    // A clean stop does not make up for a crash before it.
    const coversServed = this.#bound <= raft.status().commitIndex;
    const index = Math.max(machine.appliedIndex, this.#hintedIndex, coversServed ? this.#bound : 0);
    await this.#save(index, coversServed);
  }

  get #bound(): LogIndex {
    return Math.min(this.#boundOfFiles, this.#reads.lowestReadIndex);
  }

  #requestReadIndex(): void {
    const { clock } = this.#context;
    if (clock.nowMs() < this.#nextRequestMs) return;
    this.#nextRequestMs = Infinity;
    void this.#reads.read().then(() => (this.#nextRequestMs = clock.nowMs() + RETRY_MS));
  }

  #planHint(status: RaftStatus): void {
    if (this.#hintTimer !== null || this.#isHalted) return;
    if (hintOf(status) <= this.#hintedIndex && this.#hintsSinceSync === 0) return;
    this.#hintTimer = this.#context.clock.setTimer(HINT_MS, () => {
      this.#hinting = this.#writeHint().catch(this.#context.fail);
    });
  }

  async #writeHint(): Promise<void> {
    const { raft } = this.#context;
    const earlierIndex = this.#hintedIndex;
    this.#hintedIndex = Math.max(earlierIndex, hintOf(raft.status()));
    this.#hintsSinceSync = (this.#hintsSinceSync + 1) % HINTS_PER_SYNC;
    const syncs = this.#hintsSinceSync === 0;
    if (syncs || this.#hintedIndex > earlierIndex) await this.#save(this.#hintedIndex, false, syncs);
    this.#hintTimer = null;
    this.#planHint(raft.status());
  }

  async #save(index: LogIndex, coversServed: boolean, syncs: boolean = true): Promise<void> {
    const term = this.#context.raft.termAt(index);
    // null: a leader's snapshot is just replacing the log.
    if (term !== null) await this.#context.storage.saveCommitted({ index, term }, coversServed, syncs);
  }
}

function hintOf({ commitIndex, durableIndex }: RaftStatus): LogIndex {
  return Math.min(commitIndex, durableIndex);
}

function isOnlyVoter({ id, abstains, configuration, configurationIndex, commitIndex }: RaftStatus): boolean {
  const voters = votersOf(configuration);
  return !abstains && configurationIndex <= commitIndex && voters.length === 1 && voters[0] === id;
}

/** Returns the core in the state that the files have. */
export function recoveredRaft(options: RaftOptions, recovered: Recovered): Raft {
  const { identity, hardState, log, snapshot } = recovered;
  return new Raft(options, {
    hardState,
    log,
    snapshot: snapshot?.info.position ?? ORIGIN,
    configuration: snapshot?.configuration ?? identity.members,
    configurationFrom: identity.membersFrom ?? 0,
    commitIndex: recovered.committed?.index ?? 0,
  });
}
