/** What a member measures about itself, for the ranking of the voters and for `raftkv check`. */
import type { MemberReport } from "../../raft/ranking.ts";
import type { NodeContext } from "../node-parts.ts";
import { LoopDelay } from "./loop-delay.ts";
import { OwnLinks } from "./own-links.ts";

/** A call counts half after this time. A shorter one would let chance decide where the few clients of a quiet cluster are. */
const CALL_HALF_LIFE_MS = 15_000;
/** A fault for which a member has given up the leadership cannot be seen while it follows. So it is assumed to last. */
const FAULT_IS_ASSUMED_FOR_MS = 10 * 60_000;
/** On a narrow link, seconds can lie between the replies to forwarded writes. */
const FORWARD_DELAY_IS_RECENT_MS = 5000;

export class OwnReport {
  readonly loopDelay: LoopDelay;
  readonly links: OwnLinks;
  readonly #node: NodeContext;
  readonly #calls = { own: 0, following: 0 };
  #callsAgedAtMs = 0;
  #unfitUntilMs = -Infinity;
  readonly #lastForward = { delayMs: 0, atMs: -Infinity };

  constructor(node: NodeContext) {
    this.#node = node;
    this.loopDelay = new LoopDelay(() => (node.cpuUs?.() ?? 0) / 1000);
    this.links = new OwnLinks(node);
  }

  /** Counts a client's write or linearizable read. `followsLeader` if the client would move with the leadership. */
  countCall(followsLeader: boolean): void {
    if (followsLeader) this.#calls.following += 1;
    else this.#calls.own += 1;
  }

  /** Records the end of a message with forwarded writes, of which the first had arrived here at `receivedAtMs`. */
  recordForward(receivedAtMs: number): void {
    this.#lastForward.atMs = this.#node.clock.nowMs();
    this.#lastForward.delayMs = this.#lastForward.atMs - receivedAtMs;
  }

  /** Records that this member has given up the leadership because of a fault. */
  recordResignation(): void {
    this.#unfitUntilMs = this.#node.clock.nowMs() + FAULT_IS_ASSUMED_FOR_MS;
  }

  read(): MemberReport {
    const { raft, clock, diskSpace } = this.#node;
    const nowMs = clock.nowMs();
    const weight = 0.5 ** ((nowMs - this.#callsAgedAtMs) / CALL_HALF_LIFE_MS);
    this.#calls.own *= weight;
    this.#calls.following *= weight;
    this.#callsAgedAtMs = nowMs;
    const { abstains, diskFull, diskStalled } = raft.status();
    const isUnfit =
      abstains || diskFull || diskStalled || diskSpace.isLowOnSpace || nowMs < this.#unfitUntilMs;
    const hasForwarded = nowMs - this.#lastForward.atMs < FORWARD_DELAY_IS_RECENT_MS;
    return {
      links: this.links.report(),
      lateMs: this.loopDelay.lateMs,
      pauseMs: this.loopDelay.pauseMs,
      ownCalls: Math.round(this.#calls.own),
      followingCalls: Math.round(this.#calls.following),
      mayLead: !isUnfit,
      forwardDelayMs: hasForwarded ? Math.round(this.#lastForward.delayMs) : 0,
    };
  }
}
