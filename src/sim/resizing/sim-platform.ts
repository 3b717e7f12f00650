/** A simulated Kubernetes API server. It can be down, lose responses, and apply an update after its caller has timed out. */
import { RaftKvError } from "../../base/errors.ts";
import { pause, type Clock } from "../../base/clock.ts";
import type { PlatformClusterRecord, Platform } from "../../server/lifecycle/model/platform.ts";
import type { SimEnvironment } from "../environment.ts";

const TIMEOUT_MS = 1000;

export class SimPlatform {
  wantedSize = 0;
  order = "";
  record: PlatformClusterRecord | null = null;
  isDown = false;
  /** The probability that a call takes effect, and its caller gets no answer. */
  loss = 0;
  /** Called when a compare-and-swap of the cluster record arrives. */
  onSwap: () => void = () => {};
  readonly #environment: SimEnvironment;
  #lastRecordVersion = 0;

  constructor(environment: SimEnvironment) {
    this.#environment = environment;
  }

  /** Returns an API client for the process that owns `clock`. */
  clientOf(clock: Clock): Platform {
    return {
      read: () =>
        this.#call(clock, () => {
          const { wantedSize, record, order } = this;
          return { wantedSize, record, order };
        }),
      swap: (former, next) => this.#call(clock, () => this.#swap(former, next)),
    };
  }

  #swap(former: PlatformClusterRecord | null, next: Omit<PlatformClusterRecord, "version">): boolean {
    this.onSwap();
    if (former?.version !== this.record?.version) return false;
    this.#lastRecordVersion += 1;
    this.record = { ...next, version: String(this.#lastRecordVersion) };
    this.#environment.record({ subject: "platform", what: `records ${JSON.stringify(this.record)}` });
    return true;
  }

  async #call<T>(clock: Clock, handle: () => T): Promise<T> {
    const { random, timeline } = this.#environment;
    const isAnswered = !this.isDown && !random.chance(this.loss);
    const handled = Promise.withResolvers<T>();
    const delayMs = isAnswered ? random.skewed(1, 100) : random.int(1, 3 * TIMEOUT_MS);
    if (!this.isDown) timeline.schedule(1000 * delayMs, () => handled.resolve(handle()));
    await pause(clock, isAnswered ? delayMs + random.skewed(1, 100) : TIMEOUT_MS);
    if (!isAnswered) throw new RaftKvError("unavailable", "the platform does not answer");
    return handled.promise;
  }
}
