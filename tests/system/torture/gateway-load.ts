/** Transactions, ranges, watches and compactions through etcd's JSON API. The ledger checks every value that they show. */
import type { Random } from "../../../src/base/random.ts";
import type { Deployment } from "../../harness/deployment.ts";
import type { Ledger } from "./ledger.ts";
import type { WritingClient } from "./writers.ts";

const TIMEOUT_MS = 15_000;
const RANGE_PAUSE_MS = 200;
const COMPACTION_PAUSE_MS = 5000;
const KEPT_REVISIONS = 500;
/** The status of gRPC. */
const DATA_LOSS = 15;
const ALL_KEYS = { key: "AA==", range_end: "AA==" };

interface KeyValue {
  readonly key: string;
  readonly value: string;
  readonly mod_revision: string;
}

/** The fields of all answers that are used here. */
interface Answer {
  readonly header: { readonly revision: string };
  readonly kvs?: readonly KeyValue[];
  readonly responses?: readonly { readonly response_range?: Answer }[];
  readonly events?: readonly { readonly kv: KeyValue; readonly prev_kv?: KeyValue }[];
  readonly compact_revision?: string;
  readonly hash?: number;
}

export class GatewayLoad {
  readonly counts = { transactions: 0, ranges: 0, events: 0, compactions: 0, failed: 0 };
  readonly #deployment: Deployment;
  readonly #ledger: Ledger;
  readonly #ids: readonly [number, ...number[]];
  readonly #random: Random;
  readonly #stopping = new AbortController();
  #loops: readonly Promise<void>[] = [];

  constructor(deployment: Deployment, ledger: Ledger, ids: readonly [number, ...number[]], random: Random) {
    this.#deployment = deployment;
    this.#ledger = ledger;
    this.#ids = ids;
    this.#random = random;
  }

  start(): void {
    this.#loops = [
      this.#repeat(COMPACTION_PAUSE_MS, () => this.#compact()),
      ...this.#ids.flatMap((id) => {
        const seen = { revision: 1 };
        return [
          this.#repeat(RANGE_PAUSE_MS, () => this.#range(id)),
          this.#repeat(RANGE_PAUSE_MS, () => this.#watch(id, seen)),
        ];
      }),
    ];
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    await Promise.all(this.#loops);
  }

  /** Returns a client whose puts are transactions that compare and read the old value. */
  transactionClient(): WritingClient {
    return {
      put: async (_ids, key, value) => {
        const atLeast = this.#ledger.committed(key);
        const requests = [
          { request_range: { key: btoa(key) } },
          { request_put: { key: btoa(key), value: btoa(value) } },
        ];
        const compare = [{ key: btoa(key), target: "VALUE", result: "GREATER", value: "" }];
        const body = { compare, success: requests, failure: requests };
        const answer = await this.call(this.#random.pick(this.#ids), "kv/txn", body).catch(() => null);
        if (answer === null) return Bun.sleep(RANGE_PAUSE_MS).then(() => "unknown");
        const old = answer.responses?.[0]?.response_range?.kvs?.[0];
        this.#ledger.checkRead(key, old === undefined ? null : atob(old.value), atLeast, "a transaction");
        this.counts.transactions += 1;
        return "ok";
      },
      close: () => {},
    };
  }

  /** Rejects if the call fails. It is an error if the member blames damage, because a good copy is left. */
  async call(id: number, path: string, body: object): Promise<Answer> {
    const response = await this.#post(id, path, body, AbortSignal.timeout(TIMEOUT_MS));
    const text = await response.text();
    if (response.ok) return JSON.parse(text);
    this.counts.failed += 1;
    if (JSON.parse(text).code === DATA_LOSS) this.#ledger.errors.push(`server ${id}, ${path}: ${text}`);
    throw new Error(text);
  }

  #post(id: number, path: string, body: object, signal: AbortSignal): Promise<Response> {
    const url = `http://127.0.0.1:${this.#deployment.basePort + id}/v3/${path}`;
    return fetch(url, { method: "POST", body: JSON.stringify(body), signal });
  }

  async #repeat(pauseMs: number, work: () => Promise<void>): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      // The member may be down.
      await work().catch(() => {});
      await Bun.sleep(pauseMs);
    }
  }

  async #range(id: number): Promise<void> {
    const key = this.#ledger.keyAt(this.#random.int(0, 1_000_000)) ?? "key-";
    const committed = this.#ledger.allCommitted();
    const { kvs = [] } = await this.call(id, "kv/range", { ...ALL_KEYS, key: btoa(key), limit: 20 });
    for (const each of kvs) this.#check(each, committed.get(atob(each.key)) ?? 0, `a range at server ${id}`);
    this.counts.ranges += 1;
  }

  async #compact(): Promise<void> {
    const id = this.#random.pick(this.#ids);
    const { header } = await this.call(id, "kv/range", { key: ALL_KEYS.key });
    const revision = Number(header.revision) - KEPT_REVISIONS;
    if (revision < 1) return;
    await this.call(id, "kv/compaction", { revision });
    this.counts.compactions += 1;
  }

  /** Continues after the revision that was seen last. Each write has a revision of its own, so none may be left out. */
  async #watch(id: number, seen: { revision: number }): Promise<void> {
    const request = { create_request: { ...ALL_KEYS, start_revision: seen.revision + 1, prev_kv: true } };
    const response = await this.#post(id, "watch", request, this.#stopping.signal);
    const where = `a watch at server ${id}`;
    let rest = "";
    for await (const chunk of response.body ?? []) {
      const lines = (rest + Buffer.from(chunk).toString("latin1")).split("\n");
      rest = lines.pop() ?? "";
      for (const line of lines) {
        const { events = [], compact_revision: compacted }: Answer = JSON.parse(line).result;
        if (compacted !== undefined) return void (seen.revision = Number(compacted));
        for (const { kv, prev_kv: former } of events) {
          if (Number(kv.mod_revision) !== seen.revision + 1)
            this.#ledger.errors.push(`${where}: revision ${kv.mod_revision} follows ${seen.revision}`);
          seen.revision = Number(kv.mod_revision);
          for (const each of former === undefined ? [kv] : [kv, former]) this.#check(each, 0, where);
          this.counts.events += 1;
        }
      }
    }
  }

  #check({ key, value = "" }: KeyValue, atLeast: number, where: string): void {
    this.#ledger.checkRead(atob(key), atob(value), atLeast, where);
  }
}
