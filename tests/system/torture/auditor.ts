import type { Deployment } from "../../harness/deployment.ts";
import type { KvClient } from "../../harness/kv-client.ts";
import { waitFor } from "../../harness/waiting.ts";
import type { Ledger, PendingWrite } from "./ledger.ts";

const VALUE_BYTES = 16;
const CONCURRENT_READS = 64;
/** No writer has this id. */
const CLIENT_ID = 1000;

/** Compares what the servers hold with the ledger. Only one check may run at a time. */
export class Auditor {
  readonly #deployment: Deployment;
  readonly #ledger: Ledger;
  readonly #client: KvClient;
  #keys = 0;
  #requests = 0;

  constructor(deployment: Deployment, ledger: Ledger, client: KvClient) {
    this.#deployment = deployment;
    this.#ledger = ledger;
    this.#client = client;
  }

  /** Repeats a write until it is acknowledged. The log then has it after everything that was acknowledged before. */
  async write(): Promise<PendingWrite> {
    return waitFor("a write is acknowledged", async () => {
      const write = this.#ledger.begin(`audit-${this.#keys}`, VALUE_BYTES);
      this.#requests += 1;
      const ids = { clientId: CLIENT_ID, requestId: this.#requests };
      const end = await this.#client.put(ids, write.key, write.value);
      this.#ledger.end(write, end);
      // A write of unknown outcome may take effect at any later time, so its key cannot be used again.
      if (end === "unknown") this.#keys += 1;
      return end === "ok" ? write : null;
    });
  }

  /**
   * Waits until each server has applied everything that was acknowledged before this call, and then reads every key on
   * each of them. The ledger reports lost writes.
   */
  async check(ids: readonly number[]): Promise<void> {
    const committed = this.#ledger.allCommitted();
    const last = await this.write();
    await Promise.all(
      ids.map(async (id) => {
        await waitFor(`server ${id} has applied every acknowledged write`, async () => {
          const value = await this.#deployment.getOn(id, last.key);
          return this.#ledger.checkRead(last.key, value, 0, `server ${id}`) >= last.number;
        });
        await this.#readAll(id, committed);
      }),
    );
  }

  close(): void {
    this.#client.close();
  }

  async #readAll(id: number, committed: ReadonlyMap<string, number>): Promise<void> {
    const left = committed.entries();
    const read = async (): Promise<void> => {
      for (const [key, number] of left) {
        const value = await this.#deployment.getOn(id, key);
        this.#ledger.checkRead(key, value, number, `server ${id}`);
      }
    };
    await Promise.all(Array.from({ length: CONCURRENT_READS }, read));
  }
}
