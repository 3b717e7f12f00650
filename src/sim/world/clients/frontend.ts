import type { Random } from "../../../base/random.ts";
import type { RoutedCall } from "../../../engine/kv/commands/command.ts";
import { CallIds } from "../../../routing/call-ids.ts";
import type { SimClientRequest } from "./client-call.ts";

export interface FrontendCallHandle {
  readonly routed: RoutedCall;
  /** Records that the call will not be sent again. */
  readonly markFinished: () => void;
  /** Records that the call was answered, and keeps its request so that it can be redelivered late. */
  readonly markAnswered: (call: SimClientRequest) => void;
}

interface FrontendProcess {
  readonly routerId: number;
  readonly ids: CallIds;
}

/** A frontend that several clients share. It gives a number to each of their calls, and is restarted now and then. */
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
    this.#process = this.#start();
  }

  /** Assigns deduplication ids to a new call. The frontend may restart first, which changes its router id for new calls only. */
  assignCallIds(): FrontendCallHandle {
    if (this.#random.chance(this.#restartChance)) this.#process = this.#start();
    const { routerId, ids } = this.#process;
    const { routerCall, pending } = ids.next();
    const finished = (): void => ids.markFinished({ routerId, routerCall, pending });
    return {
      routed: { routerId, routerCall, pending },
      markFinished: finished,
      markAnswered: (call) => {
        finished();
        this.#answeredCalls.set(`${routerId}/${routerCall}`, call);
      },
    };
  }

  /**
   * Returns the frontend's oldest call that was still pending when `call` was first sent, if it has been answered
   * since. Otherwise returns null.
   */
  findOlderAnsweredCall(call: SimClientRequest): SimClientRequest | null {
    if (call.kind === "get") return null;
    const { routed } = call.kind === "put" ? call.command : call;
    return this.#answeredCalls.get(`${routed?.routerId}/${routed?.pending}`) ?? null;
  }

  #start(): FrontendProcess {
    const routerId = this.#nextRouterId();
    return { routerId, ids: new CallIds(routerId) };
  }
}
