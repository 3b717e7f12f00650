/** A simulated Kubernetes API server. It can be down, lose responses, and apply an update after its caller has timed out. */
import { RaftKvError } from "../../base/errors.ts";
import { pause, type Clock } from "../../base/clock.ts";
import type { PlatformClusterRecord, Platform } from "../../server/lifecycle/model/platform.ts";
import type { SimEnvironment } from "../environment.ts";

const CALL_TIMEOUT_MS = 1000;

export class SimPlatform {
  desiredMemberCount = 0;
  firstOrdinal = 0;
  recoveryOrder = "";
  clusterRecord: PlatformClusterRecord | null = null;
  isDown = false;
  /** The probability that a call takes effect, and its caller gets no answer. */
  responseLossChance = 0;
  /** Called when a compare-and-swap of the cluster record arrives. */
  onCompareAndSwap: () => void = () => {};
  readonly #environment: SimEnvironment;
  #lastClusterRecordVersion = 0;

  constructor(environment: SimEnvironment) {
    this.#environment = environment;
  }

  /** Returns an API client for the process that owns `clock`. */
  createClient(clock: Clock): Platform {
    return {
      read: () =>
        this.#call(clock, () => {
          const { desiredMemberCount, firstOrdinal, clusterRecord, recoveryOrder } = this;
          return { desiredMemberCount, firstOrdinal, clusterRecord, recoveryOrderText: recoveryOrder };
        }),
      compareAndSwapClusterRecord: (former, next) =>
        this.#call(clock, () => this.#compareAndSwap(former, next)),
    };
  }

  #compareAndSwap(
    former: PlatformClusterRecord | null,
    next: Omit<PlatformClusterRecord, "version">,
  ): boolean {
    this.onCompareAndSwap();
    if (former?.version !== this.clusterRecord?.version) return false;
    this.#lastClusterRecordVersion += 1;
    this.clusterRecord = { ...next, version: String(this.#lastClusterRecordVersion) };
    this.#environment.recordTraceEvent({
      subject: "platform",
      what: `records ${JSON.stringify(this.clusterRecord)}`,
    });
    return true;
  }

  async #call<T>(clock: Clock, handle: () => T): Promise<T> {
    const { random, timeline } = this.#environment;
    const isAnswered = !this.isDown && !random.chance(this.responseLossChance);
    const handled = Promise.withResolvers<T>();
    const delayMs = isAnswered ? random.intSkewedToMin(1, 100) : random.int(1, 3 * CALL_TIMEOUT_MS);
    if (!this.isDown) timeline.schedule(1000 * delayMs, () => handled.resolve(handle()));
    await pause(clock, isAnswered ? delayMs + random.intSkewedToMin(1, 100) : CALL_TIMEOUT_MS);
    if (!isAnswered) throw new RaftKvError("unavailable", "the platform does not answer");
    return handled.promise;
  }
}
