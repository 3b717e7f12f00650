/** Writes new keys with the TypeScript client, and remembers those that were acknowledged. */
import { hasCode } from "../../../src/client-core/errors.ts";
import { connect } from "../../../src/sdk/index.ts";
import { slowly } from "./node.ts";

const PREFIX = "written/";
const PAUSE_MS = 100;

export type Target = NonNullable<Parameters<typeof connect>[0]>;
type Client = Awaited<ReturnType<typeof connect>>;

export class Writer {
  readonly failures: string[] = [];
  /** The revision of each acknowledged key. */
  readonly acknowledged = new Map<string, number>();
  readonly #target: Target;
  #client: Client;
  #count = 0;
  #isPaused = false;
  #writing: Promise<void>;

  private constructor(target: Target, client: Client) {
    this.#target = target;
    this.#client = client;
    this.#writing = this.#write();
  }

  static async start(target: Target): Promise<Writer> {
    return new Writer(target, await slowly("the client connects", () => connect(target)));
  }

  /** Resolves when no write is in flight. */
  async pause(): Promise<void> {
    this.#isPaused = true;
    await this.#writing;
  }

  resume(): void {
    this.#isPaused = false;
    this.#writing = this.#write();
  }

  /** Resolves when further writes have been acknowledged. */
  async progress(writes = 5): Promise<void> {
    const goal = this.acknowledged.size + writes;
    await slowly("writes are acknowledged", () => this.acknowledged.size >= goal);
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
      const missing = new Map(this.acknowledged);
      await using client = await connect({ ...this.#target, endpoints: [address] });
      for await (const { key, value, modRevision, version } of client.list({ prefix: PREFIX }))
        if (value === key && version === 1 && modRevision === missing.get(key)) missing.delete(key);
      for (const key of missing.keys()) lost.add(key);
    }
    return lost;
  }

  async close(): Promise<void> {
    await Promise.all([this.pause(), this.#client.close()]);
  }

  async #write(): Promise<void> {
    while (!this.#isPaused) {
      const key = `${PREFIX}${this.#count++}`;
      try {
        this.acknowledged.set(key, (await this.#client.put(key, key)).revision);
      } catch (error) {
        this.failures.push(`${new Date().toISOString()} ${String(error)}`);
      }
      await Bun.sleep(PAUSE_MS);
    }
  }
}
