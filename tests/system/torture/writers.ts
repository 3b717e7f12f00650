import type { KvClient, PutEnd } from "../../harness/kv-client.ts";
import type { Ledger } from "./ledger.ts";

export type WritingClient = Pick<KvClient, "put" | "close">;

export interface WriterOptions {
  /** How many keys they share. */
  readonly keys: number;
  /** The number of the first one. Absent: 0. */
  readonly firstKey?: number;
  /** Returns the length of the next value, in bytes. */
  readonly valueBytes: () => number;
  /** Between a reply and the next write. */
  readonly pauseMs: number;
}

/** Clients that write until they are stopped. Only one of them writes a key at any time. */
export class Writers {
  readonly #ledger: Ledger;
  readonly #clients: readonly WritingClient[];
  readonly #options: WriterOptions;
  readonly #writers: readonly Promise<void>[];
  /** Keys without a pending write. The one that was not used for the longest time is first. */
  readonly #freeKeys: string[];
  #keys: number;
  #requests = 0;
  #stopped = false;

  /** `stop` closes the clients. */
  constructor(ledger: Ledger, clients: readonly WritingClient[], options: WriterOptions) {
    this.#ledger = ledger;
    this.#clients = clients;
    this.#options = options;
    const { keys, firstKey = 0 } = options;
    this.#keys = firstKey + keys;
    this.#freeKeys = Array.from({ length: keys }, (_, key) => `key-${firstKey + key}`);
    this.#writers = clients.map((client, at) => this.#run(client, at + 1));
  }

  /** Resolves when all pending writes have ended. */
  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#writers);
    for (const client of this.#clients) client.close();
  }

  async #run(client: WritingClient, clientId: number): Promise<void> {
    while (!this.#stopped) {
      const key = this.#freeKeys.shift() ?? this.#newKey();
      const write = this.#ledger.begin(key, this.#options.valueBytes());
      this.#requests += 1;
      const end: PutEnd = await client.put({ clientId, requestId: this.#requests }, key, write.value);
      this.#ledger.end(write, end);
      // A write of unknown outcome may take effect at any later time, so its key cannot be used again.
      this.#freeKeys.push(end === "unknown" ? this.#newKey() : key);
      if (this.#options.pauseMs > 0) await Bun.sleep(this.#options.pauseMs);
    }
  }

  #newKey(): string {
    this.#keys += 1;
    return `key-${this.#keys - 1}`;
  }
}
