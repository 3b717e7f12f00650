import { requireDefined } from "../../base/assert.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ForwardHandler } from "../../routing/forward-handler.ts";
import type {
  ForwardRequest,
  ForwardReply,
  LeaderLink,
  LeaderOnlyRequest,
  ReplyToLeaderOnlyRequest,
  NoReplyCause,
} from "../../routing/leader-link.ts";
import type { SimEnvironment } from "../environment.ts";
import type { SimNetwork } from "./network.ts";
import type { SimProcess } from "./process.ts";

/**
 * The timeout of a forwarded request. It is far shorter than in production, where TCP retransmits lost packets. On this
 * network a lost message never arrives, so waiting longer would only delay the retry.
 */
export const FORWARD_TO_LEADER_TIMEOUT_MS = 500;

type LeaderLinkDependencies = Pick<SimEnvironment, "recordTraceEvent" | "fail"> & {
  readonly network: SimNetwork;
};

/**
 * Passes a request to the leader's handler, and calls `reply` with the result. `mayRepeat` tells the network whether it
 * may deliver the same request again later. It is false if the leader refused any part of the request: the sender is
 * told of the refusal, so a duplicate must not make that part take effect.
 */
type DeliverToLeader<R> = (
  forwardHandler: ForwardHandler,
  reply: (reply: R, mayRepeat: boolean) => void,
) => void;

/** Forwards a member's requests to the leader, over the same simulated network as Raft messages. */
export class SimLeaderLink implements LeaderLink {
  readonly #ownId: MemberId;
  readonly #process: SimProcess;
  readonly #dependencies: LeaderLinkDependencies;

  constructor(from: MemberId, process: SimProcess, parts: LeaderLinkDependencies) {
    this.#ownId = from;
    this.#process = process;
    this.#dependencies = parts;
  }

  forward(to: MemberId, request: ForwardRequest, settle: (reply: ForwardReply | NoReplyCause) => void): void {
    const writes = request.commands.length;
    this.#trace("forwards", { to, writes });
    this.#call(to, settle, (forwardHandler, reply: (reply: ForwardReply, mayRepeat: boolean) => void) => {
      forwardHandler.proposeForwarded(request, (answer) => reply(answer, answer.accepted === writes));
    });
  }

  askLeader(
    to: MemberId,
    request: LeaderOnlyRequest,
    settle: (reply: ReplyToLeaderOnlyRequest | NoReplyCause) => void,
  ): void {
    this.#trace("asks the leader", { to, topic: request.topic });
    this.#call(
      to,
      settle,
      (forwardHandler, reply: (reply: ReplyToLeaderOnlyRequest, mayRepeat: boolean) => void) => {
        forwardHandler
          .handleAskLeader(request)
          .then((answer) => reply(answer, answer.refusal === null), this.#dependencies.fail);
      },
    );
  }

  close(): void {}

  #call<R extends ForwardReply | ReplyToLeaderOnlyRequest>(
    to: MemberId,
    settle: (reply: R | NoReplyCause) => void,
    deliver: DeliverToLeader<R>,
  ): void {
    const { network } = this.#dependencies;
    let isSettled = false;
    const settleOnce = (reply: R | NoReplyCause): void => {
      if (isSettled) return;
      isSettled = true;
      timeout.cancel();
      this.#trace("hears from the leader", { to, reply: typeof reply === "string" ? reply : reply.refusal });
      settle(reply);
    };
    const timeout = this.#process.setTimer(FORWARD_TO_LEADER_TIMEOUT_MS, () => settleOnce("lost"));
    if (!network.acceptsCalls(to)) return;
    const sendBack = (reply: R | NoReplyCause): void => {
      network.send(to, this.#ownId, null, () => this.#process.scheduleIoCallback(0, () => settleOnce(reply)));
    };
    const atHandler = (reply: Parameters<DeliverToLeader<R>>[1]): boolean => {
      const endpoint = network.endpointOf(to);
      endpoint?.process.scheduleIoCallback(0, () =>
        deliver(requireDefined(endpoint.forwardHandler, "a server has a handler for forwarded calls"), reply),
      );
      return endpoint !== null;
    };
    // If the network duplicates the request, deliver the copy only after the leader has accepted the original.
    // Otherwise the sender could get a refusal while the copy takes effect.
    const isRepeatable = Promise.withResolvers<void>();
    let hasArrived = false;
    network.send(this.#ownId, to, null, () => {
      if (hasArrived) return void isRepeatable.promise.then(() => atHandler(() => {}));
      hasArrived = true;
      const isRunning = atHandler((reply, mayRepeat) => {
        sendBack(reply);
        if (mayRepeat) isRepeatable.resolve();
      });
      if (!isRunning) sendBack("unseen");
    });
  }

  #trace(what: string, detail: unknown): void {
    this.#dependencies.recordTraceEvent({ subject: `server ${this.#ownId}`, what, detail });
  }
}
