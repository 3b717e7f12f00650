import { decodeWtf8, encodeWtf8 } from "../../../src/base/text.ts";
import type { Deployment } from "../../harness/deployment.ts";
import type { Ledger } from "./ledger.ts";

const TIMEOUT_MS = 1000;
const PAUSE_MS = 5;
const PAUSE_AFTER_FAILURE_MS = 20;

/**
 * Reads one server all the time and checks every value. Local reads may be old, but never older than an earlier one.
 * Linearizable reads must show every write that was acknowledged before the call (L1).
 */
export class Reader {
  readonly #deployment: Deployment;
  readonly #ledger: Ledger;
  readonly #id: number;
  readonly #ended: Promise<void>;
  /** The latest write of each key that a local read has shown. */
  #seen = new Map<string, number>();
  #stopped = false;

  constructor(deployment: Deployment, ledger: Ledger, id: number) {
    this.#deployment = deployment;
    this.#ledger = ledger;
    this.#id = id;
    this.#ended = this.#run();
  }

  /** Call this before the server is started: it may then return older values, until it has applied its log again. */
  serverRestarts(): void {
    this.#seen = new Map();
  }

  async stop(): Promise<void> {
    this.#stopped = true;
    await this.#ended;
  }

  async #run(): Promise<void> {
    for (let turn = 0; !this.#stopped; turn += 1) {
      const key = this.#ledger.keyAt(turn);
      const served = key !== null && (await this.#readLocal(key)) && (await this.#readLinearizable(key));
      await Bun.sleep(served ? PAUSE_MS : PAUSE_AFTER_FAILURE_MS);
    }
  }

  /** Returns false if the server did not respond. */
  async #readLocal(key: string): Promise<boolean> {
    const seen = this.#seen;
    try {
      const value = await this.#deployment.getOn(this.#id, key);
      // The server may have been restarted while this call waited for a connection.
      const atLeast = seen === this.#seen ? (seen.get(key) ?? 0) : 0;
      seen.set(key, this.#ledger.checkRead(key, value, atLeast, `server ${this.#id}`));
      return true;
    } catch {
      return false;
    }
  }

  async #readLinearizable(key: string): Promise<boolean> {
    const atLeast = this.#ledger.committed(key);
    try {
      const request = { arg: encodeWtf8(key), consistency: "LINEARIZABLE" } as const;
      const reply = await this.#deployment.server(this.#id).call("Get", request, TIMEOUT_MS);
      if (reply.code !== "OK") return true;
      const value = reply.found ? decodeWtf8(reply.value) : null;
      this.#ledger.checkRead(key, value, atLeast, `linearizable read on server ${this.#id}`);
      return true;
    } catch {
      return false;
    }
  }
}
