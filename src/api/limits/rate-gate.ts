/**
 * Keeps a call from its handler until its rates let it pass. So it has done nothing when it is refused, and while it waits it has no
 * turn and no room for being served (net/grpc/README.md).
 */
import type { Rights } from "../../auth/rights.ts";
import { RaftKvError } from "../../base/errors.ts";
import { failedReply } from "../../client/frontend-reply.ts";
import type { Rate } from "../../engine/kv/limits.ts";
import type { Clock, Timer } from "../../engine/node/clock.ts";
import type { CallHandler, Method, ServerCall } from "../../net/grpc/server/server-call.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import { services } from "../../net/wire/definition.ts";
import { errorWith, etcdError } from "../../net/wire/etcd-errors.ts";
import { beginDelay, endDelay } from "../load/delays.ts";
import type { DemandOf } from "./call-demand.ts";
import { announceDelay } from "./delay-notice.ts";
import { subjectText } from "./limit-tally.ts";
import type { Passage } from "./passage.ts";
import type { RateQueue } from "./rate-queue.ts";
import type { Rates } from "./rates.ts";

/** So many bytes of waiting requests are kept aside. Further ones count for their connections, which then can send no more. */
const MAX_ASIDE_BYTES = 64 * 1024 * 1024;

const UNITS: Readonly<Record<Rate, string>> = {
  writesPerSecond: "writes",
  writeBytesPerSecond: "written bytes",
  readsPerSecond: "reads",
  readBytesPerSecond: "read bytes",
};

export interface GateParts {
  readonly rates: Rates;
  readonly demands: ReadonlyMap<string, DemandOf>;
  readonly rights: Pick<Rights, "allows" | "userOf">;
  readonly clock: Clock;
}

export class RateGate {
  readonly parts: GateParts;
  /** These two are only for GatedCall. */
  readonly waiting = new Set<GatedCall>();
  asideBytes = 0;

  constructor(parts: GateParts) {
    this.parts = parts;
  }

  /** Returns the method behind the gate. Its requests are read in the `turns` of its port. */
  before(path: string, method: Method, turns: TurnQueue): Method {
    const { rates, demands } = this.parts;
    const demandOf = demands.get(path);
    if (demandOf === undefined) return method;
    const route = { gate: this, path, demandOf, turns };
    return (call) => (rates.isEmpty ? method(call) : new GatedCall(route, call, method(call)));
  }

  /** Sends the waiting calls elsewhere. */
  stop(): void {
    for (const call of this.waiting) call.refuse(etcdError("server stopped"));
  }
}

interface Route {
  readonly gate: RateGate;
  readonly path: string;
  readonly demandOf: DemandOf;
  readonly turns: TurnQueue;
}

class GatedCall implements CallHandler {
  readonly #route: Route;
  readonly #call: ServerCall;
  readonly #handler: CallHandler;
  /** Until the handler gets it. */
  #request: Buffer | null = null;
  #isAside = false;
  #hasPassed = false;
  #hasEnded = false;
  #passage: Passage | null = null;
  #deadline: Timer | null = null;

  constructor(route: Route, call: ServerCall, handler: CallHandler) {
    this.#route = route;
    this.#call = call;
    this.#handler = handler;
  }

  get isUnary(): boolean {
    return this.#handler.isUnary === true;
  }

  message(message: Buffer): void {
    if (this.#hasPassed) return this.#handler.message(message);
    if (this.#request !== null) throw new GrpcError(STATUS.internal, "more than one request message");
    const call = this.#call;
    const { turns } = this.#route;
    this.#request = message;
    call.hold(message.length);
    // Some clients need a window even to say that nothing follows.
    call.allowMore();
    if (turns.hasTime) this.run();
    else turns.add(this, call.connection);
  }

  ended(): void {
    this.#hasEnded = true;
    if (this.#request === null) this.#handler.ended();
  }

  cancelled(): void {
    if (!this.#hasPassed) {
      this.#passage?.leave();
      this.#takeRequest();
    }
    this.#handler.cancelled();
  }

  drained(): void {
    this.#handler.drained();
  }

  /** Finds the rates of the request. */
  run(): void {
    const request = this.#request;
    if (request === null || this.#call.isOver) return this.cancelled();
    this.#passage = this.#passageOf(request);
    if (this.#passage?.enter(() => this.#pass()) === false) this.#wait(request);
    else this.#pass();
  }

  refuse(error: GrpcError): void {
    const [, service = "", name = ""] = this.#route.path.split("/");
    // These two services have their failures in their replies.
    const native = { "raft.FrontEnd": services.FrontEnd, "raft.KeyValueStore": services.KeyValueStore }[
      service
    ];
    const code = error.status === STATUS.unavailable ? "UNAVAILABLE" : "OVERLOADED";
    const reply = native?.[name]?.responseSerialize(failedReply(code, error.message));
    const call = this.#call;
    if (!call.isOver) call.request = this.#request;
    if (reply === undefined) call.fail(error);
    else {
      call.replyError = code;
      call.reply(reply);
    }
    this.cancelled();
  }

  #passageOf(request: Buffer): Passage | null {
    const { rates, rights } = this.#route.gate.parts;
    try {
      const demand = this.#route.demandOf(request);
      const passage = rates.passageOf(demand, () => rights.userOf(this.#call));
      return passage !== null && rights.allows(this.#call, demand.needs) ? passage : null;
    } catch (error) {
      // The handler says what is wrong with the request.
      if (error instanceof RaftKvError || error instanceof GrpcError) return null;
      throw error;
    }
  }

  #wait(request: Buffer): void {
    const call = this.#call;
    const { gate } = this.#route;
    gate.waiting.add(this);
    beginDelay(call, gate.parts.clock.nowMs());
    // A small request would keep all that was read from the socket with it.
    if (request.buffer.byteLength > 2 * request.length) this.#request = Buffer.from(request);
    this.#isAside = gate.asideBytes + request.length <= MAX_ASIDE_BYTES;
    if (this.#isAside) {
      gate.asideBytes += request.length;
      call.hold(-request.length);
    }
    call.stepAside(!this.#isAside);
    announceDelay(call);
    const { remainingMs } = call;
    if (remainingMs === null) return;
    // The error must arrive before the client gives up, and a call that passes at the last moment needs time to be served.
    const marginMs = Math.min(250, Math.max(remainingMs / 10, Math.min(50, remainingMs / 4)));
    this.#deadline = gate.parts.clock.setTimer(remainingMs - marginMs, () => {
      const queue = this.#passage?.queue ?? null;
      if (queue !== null) this.refuse(refusalBy(queue));
    });
  }

  #pass(): void {
    const call = this.#call;
    const passage = this.#passage;
    const request = this.#takeRequest();
    if (request === null || call.isOver) return this.cancelled();
    this.#hasPassed = true;
    if (passage !== null) {
      endDelay(call, this.#route.gate.parts.clock.nowMs());
      const { onEnded } = call;
      call.onAnswer = (bytes) => passage.answered(bytes);
      call.onEnded = (status) => {
        passage.finish();
        onEnded?.(status);
      };
    }
    try {
      this.#handler.message(request);
      if (this.#hasEnded) this.#handler.ended();
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      call.fail(error);
      this.#handler.cancelled();
    }
  }

  #takeRequest(): Buffer | null {
    const request = this.#request;
    if (request === null) return null;
    const { gate } = this.#route;
    this.#request = null;
    this.#deadline?.cancel();
    gate.waiting.delete(this);
    if (this.#isAside) gate.asideBytes -= request.length;
    else this.#call.hold(-request.length);
    return request;
  }
}

function refusalBy({ limit, rate }: RateQueue): GrpcError {
  const what = `${limit[rate]} ${UNITS[rate]} per second for ${subjectText(limit)}`;
  const text = `the limit of ${what} has delayed the call until its deadline: nothing was written or read`;
  return errorWith("overloaded", STATUS.resourceExhausted, `etcdserver: ${text}`);
}
