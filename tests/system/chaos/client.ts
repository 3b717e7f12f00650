import type { Random } from "../../../src/base/random.ts";
import type { KvClient, PutEnd } from "../../harness/kv-client.ts";
import type { ChaosRecord } from "./record.ts";

const MAX_PAUSE_MS = 120;
/** How often an acknowledged put is sent again, like by a client that has missed the reply. */
const REPEATED = 0.1;
const MAX_REPEAT_DELAY_MS = 1000;

/**
 * Chooses the keys of all clients: only a few at a time, so that clients compete for them, and each only for a while,
 * because checking the history of a key takes longer the more operations it has.
 */
export class ChaosKeys {
  readonly #concurrent: number;
  readonly #usesPerKey: number;
  #uses = 0;
  #values = 0;

  constructor(concurrent: number, usesPerKey: number) {
    this.#concurrent = concurrent;
    this.#usesPerKey = usesPerKey;
  }

  next(): string {
    const age = Math.floor(this.#uses / this.#usesPerKey);
    const key = (this.#uses % this.#concurrent) + age;
    this.#uses += 1;
    return `key-${key}`;
  }

  /** Returns a value that was not written before. */
  newValue(): string {
    this.#values += 1;
    return `value-${this.#values}`;
  }
}

/** Puts and gets, one after the other with random pauses, until it is stopped. Sometimes it repeats an old put (C1). */
export class ChaosClient {
  readonly #id: number;
  readonly #client: KvClient;
  readonly #record: ChaosRecord;
  readonly #keys: ChaosKeys;
  readonly #random: Random;
  readonly #ended: Promise<void>;
  readonly #repeats = new Set<Promise<void>>();
  #requests = 0;
  #stopped = false;

  /** `id` is above 0 and unique. `stop` closes `client`. */
  constructor(id: number, client: KvClient, record: ChaosRecord, keys: ChaosKeys, random: Random) {
    this.#id = id;
    this.#client = client;
    this.#record = record;
    this.#keys = keys;
    this.#random = random;
    this.#ended = this.#run();
  }

  /** Resolves when all outstanding calls have returned. */
  async stop(): Promise<void> {
    this.#stopped = true;
    await this.#ended;
    await Promise.all(this.#repeats);
    this.#client.close();
  }

  async #run(): Promise<void> {
    const name = `client ${this.#id}`;
    while (!this.#stopped) {
      await Bun.sleep(this.#random.int(0, MAX_PAUSE_MS));
      const key = this.#keys.next();
      if (this.#random.chance(0.5)) {
        await this.#record.get(name, key, () => this.#client.get(key));
        continue;
      }
      this.#requests += 1;
      const ids = { clientId: this.#id, requestId: this.#requests };
      const value = this.#keys.newValue();
      const put = (): Promise<PutEnd> => this.#client.put(ids, key, value);
      const end = await this.#record.put(name, key, value, put);
      if (end === "ok" && this.#random.chance(REPEATED))
        this.#repeat(put, this.#random.int(0, MAX_REPEAT_DELAY_MS));
    }
  }

  #repeat(put: () => Promise<PutEnd>, delayMs: number): void {
    const repeat = Bun.sleep(delayMs)
      .then(put)
      .then(() => void this.#repeats.delete(repeat));
    this.#repeats.add(repeat);
  }
}
