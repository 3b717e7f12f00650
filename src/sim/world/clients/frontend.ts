import type { Random } from "../../../base/random.ts";
import type { RetryIds } from "../../../engine/kv/commands/command.ts";
import { RetryIdAllocator } from "../../../routing/call-ids.ts";
import type { SimClientRequest } from "./client-call.ts";

export interface FrontendCallHandle {
  readonly retryIds: RetryIds;
  /** Records that the call will not be sent again. */
  readonly markNoMoreRetries: () => void;
  /** Records that the call was answered, and keeps its request so that it can be redelivered late. */
  readonly markAnswered: (call: SimClientRequest) => void;
}

interface FrontendProcess {
  readonly routerId: number;
  readonly callIdAllocator: RetryIdAllocator;
}

/** A simulated frontend that several clients share. It assigns deduplication ids to their calls, and restarts occasionally. */
export class SimFrontend {
  readonly #random: Random;
  readonly #restartChance: number;
  readonly #nextRouterId: () => number;
  #process: FrontendProcess;
  /** The calls that were answered, by "routerId/routerCall". */
  readonly #answeredCalls = new Map<string, SimClientRequest>();

  /** `restart` is the probability of a restart before a call. `nextRouterId` never returns an id twice. */
  constructor(random: Random, restart: number, nextRouterId: () => number) {
    this.#random = random;
    this.#restartChance = restart;
    this.#nextRouterId = nextRouterId;
    this.#process = this.#newFrontendProcess();
  }

  /**
   * Assigns deduplication ids to a new call. Sometimes it first simulates a restart of the frontend, which changes the
   * router id. Calls in flight keep their old ids.
   */
  assignCallIds(): FrontendCallHandle {
    if (this.#random.chance(this.#restartChance)) this.#process = this.#newFrontendProcess();
    const { routerId, callIdAllocator } = this.#process;
    const { routerCall, pending } = callIdAllocator.next();
    const finished = (): void => callIdAllocator.markFinished({ routerId, routerCall, pending });
    return {
      retryIds: { routerId, routerCall, pending },
      markNoMoreRetries: finished,
      markAnswered: (call) => {
        finished();
        this.#answeredCalls.set(`${routerId}/${routerCall}`, call);
      },
    };
  }

  /**
   * Looks up the frontend's oldest call that was pending when `call` was first sent. Returns that oldest call if it has
   * been answered by now, and null if not.
   */
  answeredCallListedAsPendingBy(call: SimClientRequest): SimClientRequest | null {
    if (call.kind === "get") return null;
    const { routed } = call.kind === "put" ? call.command : call;
    return this.#answeredCalls.get(`${routed?.routerId}/${routed?.pending}`) ?? null;
  }

  #newFrontendProcess(): FrontendProcess {
    const routerId = this.#nextRouterId();
    return { routerId, callIdAllocator: new RetryIdAllocator(routerId) };
  }
}
