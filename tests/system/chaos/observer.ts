import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { decodeWtf8, encodeWtf8 } from "../../../src/base/text.ts";
import type { Value } from "../../../src/sim/linearizability/history.ts";
import { readEnd, type GetEnd } from "../../harness/kv-client.ts";
import { waitFor } from "../../harness/waiting.ts";
import type { ChaosTarget } from "./target.ts";
import type { ChaosRecord } from "./record.ts";
import type { FinalState } from "./verdict.ts";

const ATTEMPT_MS = 500;
const PAUSE_MS = 10;
const RECOVERY_DEADLINE_MS = 60_000;
const CONCURRENT_READS = 16;
/** No other client has this id. */
const CLIENT_ID = 1000;
const NAME = "observer";

/** Checks a repaired cluster. Its calls are in the record, too. */
export class ChaosObserver {
  readonly #cluster: ChaosTarget;
  readonly #record: ChaosRecord;
  #writes = 0;

  constructor(cluster: ChaosTarget, record: ChaosRecord) {
    this.#cluster = cluster;
    this.#record = record;
  }

  /** Writes until a write is acknowledged. Returns how long that took, in milliseconds. */
  async firstWrite(): Promise<number> {
    const fromMs = performance.now();
    await this.#write();
    return performance.now() - fromMs;
  }

  /** Reads every key with a linearizable read on every member. Returns the last results. */
  async readAll(): Promise<ReadonlyMap<string, Value>> {
    const values = new Map<string, Value>();
    for (const id of this.#members()) {
      await forEach(this.#record.keys(), async (key) => void values.set(key, await this.#readOn(id, key)));
    }
    return values;
  }

  /** Waits until all members have applied the same entries, and returns what they hold. */
  async finalStates(): Promise<readonly FinalState[]> {
    const [ids, keys] = [this.#members(), this.#record.keys()];
    return waitFor("all servers have applied the same entries", async () => {
      const before = await this.#applied(ids);
      if (new Set(before).size > 1) return null;
      const values = await Promise.all(ids.map((id) => this.#localValues(id, keys)));
      const after = await this.#applied(ids);
      if (before.join() !== after.join()) return null;
      return ids.map((id, at) => ({ id, values: values[at] ?? new Map<string, Value>() }));
    });
  }

  #members(): readonly MemberId[] {
    return this.#cluster.members.map(({ id }) => id);
  }

  #applied(ids: readonly MemberId[]): Promise<readonly number[]> {
    return Promise.all(
      ids.map(
        async (id) => (await this.#cluster.deployment.server(id).call("Status", {}, ATTEMPT_MS)).lastApplied,
      ),
    );
  }

  async #localValues(id: MemberId, keys: readonly string[]): Promise<ReadonlyMap<string, Value>> {
    const values = new Map<string, Value>();
    await forEach(keys, async (key) => {
      const request = { arg: encodeWtf8(key), consistency: "LOCAL" } as const;
      const reply = await this.#cluster.deployment.server(id).call("Get", request, 10_000);
      values.set(key, reply.found ? decodeWtf8(reply.value) : null);
    });
    return values;
  }

  /** Sends the same request to all members until one of them has acknowledged it. */
  async #write(): Promise<void> {
    this.#writes += 1;
    const key = `healed-${this.#writes}`;
    const request = {
      key: encodeWtf8(key),
      value: encodeWtf8(key),
      clientId: CLIENT_ID,
      requestId: this.#writes,
    };
    const attempt = async (id: MemberId): Promise<boolean> => {
      const reply = await this.#cluster.deployment.server(id).call("Put", request, ATTEMPT_MS);
      if (!reply.success) throw new Error(reply.error);
      return true;
    };
    const deadline = performance.now() + RECOVERY_DEADLINE_MS;
    const end = await this.#record.put(NAME, key, key, async () => {
      while (performance.now() < deadline) {
        if (await Promise.any(this.#members().map(attempt)).catch(() => false)) return "ok";
        // Update the list of members, because only the leader accepts the write, and it may have been added just now.
        await this.#cluster.findLeader();
        await Bun.sleep(PAUSE_MS);
      }
      return "unknown";
    });
    if (end !== "ok") {
      throw new Error(`no write was acknowledged within ${RECOVERY_DEADLINE_MS} ms after the repair`);
    }
  }

  async #readOn(id: MemberId, key: string): Promise<Value> {
    const request = { arg: encodeWtf8(key), consistency: "LINEARIZABLE" } as const;
    const send = async (): Promise<GetEnd> => {
      const reply = await this.#cluster.deployment
        .server(id)
        .call("Get", request, ATTEMPT_MS)
        .catch(() => null);
      return reply === null || reply.code !== "OK" ? null : readEnd(reply);
    };
    const { value } = await waitFor(`server ${id} serves a linearizable read`, () =>
      this.#record.get(NAME, key, send),
    );
    return value;
  }
}

async function forEach(keys: readonly string[], run: (key: string) => Promise<void>): Promise<void> {
  const left = keys.values();
  const runAll = async (): Promise<void> => {
    for (const key of left) await run(key);
  };
  await Promise.all(Array.from({ length: CONCURRENT_READS }, runAll));
}
