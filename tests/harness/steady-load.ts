import { decodeWtf8, encodeWtf8 } from "../../src/base/text.ts";
import type { Deployment } from "./deployment.ts";
import { waitFor } from "./waiting.ts";

const CLIENTS = 8;
const PAUSE_MS = 5;
const TIMEOUT_MS = 30_000;

/**
 * Clients that write and read through the frontend until they are stopped. Every call is expected to succeed. Each
 * client has a key of its own, so it must read what it wrote last.
 */
export class SteadyLoad {
  /** Calls that failed, and reads that returned the wrong value. */
  readonly failures: string[] = [];
  readonly #deployment: Deployment;
  readonly #stop = new AbortController();
  readonly #clients: readonly Promise<void>[];
  /** The last acknowledged value of each key. */
  readonly #last = new Map<string, string>();
  #served = 0;

  constructor(deployment: Deployment) {
    this.#deployment = deployment;
    this.#clients = Array.from({ length: CLIENTS }, (_, client) => this.#run(client));
  }

  /** Waits until this many more calls have succeeded, or until one has failed. */
  async waitForMore(calls: number): Promise<void> {
    const goal = this.#served + calls;
    await waitFor(`${calls} more calls`, () => this.#served >= goal || this.failures.length > 0);
  }

  /** Resolves when all outstanding calls have returned. */
  async stop(): Promise<void> {
    this.#stop.abort();
    await Promise.all(this.#clients);
  }

  /** Call after `stop`. Waits until each of the servers has applied the last write of every client. */
  async checkOn(ids: readonly number[]): Promise<void> {
    for (const [key, value] of this.#last) {
      for (const id of ids) {
        await waitFor(`server ${id} has the last value of ${key}`, async () => {
          return (await this.#deployment.getOn(id, key)) === value;
        });
      }
    }
  }

  async #run(client: number): Promise<void> {
    const key = `client-${client}`;
    for (let i = 0; !this.#stop.signal.aborted; i += 1) {
      const value = `${i}`;
      await this.#call(`put ${value}`, key, async () => {
        await this.#deployment.put(key, value, TIMEOUT_MS);
        this.#last.set(key, value);
        return null;
      });
      await this.#call(`get ${value}`, key, async () => {
        const reply = await this.#deployment.frontend.call("Get", { key: encodeWtf8(key) }, TIMEOUT_MS);
        if (reply.error !== "") return reply.error;
        const read = decodeWtf8(reply.value);
        return read === value ? null : `read ${read} after ${value} was acknowledged`;
      });
      await Bun.sleep(PAUSE_MS);
    }
  }

  async #call(what: string, key: string, run: () => Promise<string | null>): Promise<void> {
    const failure = await run().catch((error: unknown) => String(error));
    if (failure === null) this.#served += 1;
    else this.failures.push(`${key}, ${what}: ${failure}`);
  }
}
