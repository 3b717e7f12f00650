/** Sends the same random calls to etcd and to RaftKV, whose answers must be the same. */
import { inspect } from "node:util";
import { Random } from "../../src/base/random.ts";
import { bytes, type EtcdApi } from "../api/etcd-api.ts";
import { RandomCalls } from "./random-calls.ts";

const SEED = 1;
const CALLS = 3000;

/** Both stores must be empty. Rejects with the first call that has different answers. */
export async function compareAnswers(etcd: EtcdApi, raftkv: EtcdApi): Promise<void> {
  const random = new RandomCalls(new Random(SEED));
  // etcd accepts a compaction to revision 0 or below once, before the first one.
  for (const api of [etcd, raftkv]) {
    await api.call("KV/Put", { key: bytes("a") });
    await api.call("KV/Compact", { revision: 2 });
  }
  for (let number = 1; number <= CALLS; number += 1) {
    const { method, request } = random.next();
    const [expected, found] = await Promise.all(
      [etcd, raftkv].map((api) =>
        api.call(method, request).then(
          ({ header, ...fields }) => ({ revision: Number(header.revision), ...withoutIds(fields) }),
          (error: unknown) => String(error),
        ),
      ),
    );
    if (!Bun.deepEquals(expected, found)) {
      const [call, right, wrong] = [request, expected, found].map((value) => inspect(value, { depth: 20 }));
      throw new Error(`call ${number}, ${method} ${call}\netcd answers ${right}\nRaftKV answers ${wrong}`);
    }
    if (typeof expected === "object") random.revision = expected.revision;
  }
}

/** What differs between any two clusters, and what is left of a lease, which depends on the moment. */
const IDS: ReadonlySet<string> = new Set(["cluster_id", "member_id", "raft_term", "TTL"]);

/** The leases, and the keys of one. */
const UNORDERED: ReadonlySet<string> = new Set(["leases", "keys"]);

/** Returns the fields of a response that must be the same, within others, too. */
function withoutIds(fields: object): object {
  return Object.fromEntries(
    Object.entries(fields)
      .filter(([name]) => !IDS.has(name))
      .map(([name, value]) => {
        const comparable = comparableValue(value);
        return [name, UNORDERED.has(name) ? (comparable as unknown[]).toSorted(byText) : comparable];
      }),
  );
}

function comparableValue(value: unknown): unknown {
  if (Buffer.isBuffer(value)) return value.toString("latin1");
  if (Array.isArray(value)) return value.map(comparableValue);
  return typeof value === "object" && value !== null ? withoutIds(value) : value;
}

function byText(a: unknown, b: unknown): number {
  return JSON.stringify(a) < JSON.stringify(b) ? -1 : 1;
}
