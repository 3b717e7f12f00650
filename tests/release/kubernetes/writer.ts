/** Writes new keys with the TypeScript client, and remembers those that were acknowledged. */
import { hasCode } from "../../../src/client/core/errors.ts";
import { connect } from "../../../src/client/sdk/index.ts";
import { Load } from "../../system/load/load.ts";
import { Ledger, type Stored } from "../../system/load/ledger.ts";
import { slowly } from "./node.ts";

const PREFIX = "written/";
const PAUSE_MS = 100;
const PROGRESS_MS = 120_000;

export type Target = NonNullable<Parameters<typeof connect>[0]>;
type Client = Awaited<ReturnType<typeof connect>>;

export class Writer {
  readonly failures: string[] = [];
  readonly ledger = new Ledger();
  readonly #target: Target;
  #client: Client;
  #count = 0;
  #load = new Load();

  private constructor(target: Target, client: Client) {
    this.#target = target;
    this.#client = client;
    this.resume();
  }

  static async start(target: Target): Promise<Writer> {
    return new Writer(target, await slowly("the client connects", () => connect(target)));
  }

  /** Resolves when no write is in flight. */
  pause(): Promise<void> {
    return this.#load.stop();
  }

  resume(): void {
    this.#load = new Load();
    this.#load.repeat(PAUSE_MS, () => this.#write());
  }

  /** Resolves when further writes have been acknowledged. */
  progress(writes = 5): Promise<void> {
    return this.ledger.untilAcknowledged(writes, PROGRESS_MS);
  }

  /** Connects again after a recovery, which the former client must have noticed. */
  async changeCluster(): Promise<void> {
    await slowly("the client notices the new cluster", () =>
      this.#client.get(PREFIX).then(
        () => false,
        (error: unknown) => hasCode(error, "clusterChanged"),
      ),
    );
    await this.#client.close();
    this.#client = await connect(this.#target);
  }

  /** Resolves to the acknowledged keys that any of the members lacks, or has with another value or revision. */
  async lostAt(addresses: readonly string[]): Promise<ReadonlySet<string>> {
    const lost = new Set<string>();
    for (const address of addresses) {
      await using client = await connect({ ...this.#target, endpoints: [address] });
      const readAll = (): Promise<Stored[]> =>
        Array.fromAsync(client.list({ prefix: PREFIX }), (entry) => ({ ...entry, mod: entry.modRevision }));
      for (const key of await this.ledger.audit(address, readAll)) lost.add(key);
    }
    return lost;
  }

  async close(): Promise<void> {
    await Promise.all([this.pause(), this.#client.close()]);
  }

  async #write(): Promise<void> {
    const write = this.ledger.begin(`${PREFIX}${this.#count++}`);
    try {
      this.ledger.end(write, "ok", (await this.#client.put(write.key, write.value)).revision);
    } catch (error) {
      this.failures.push(`${new Date().toISOString()} ${String(error)}`);
    }
  }
}
