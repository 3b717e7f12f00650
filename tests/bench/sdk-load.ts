/** The load of sdk.ts. The clients take turns, and the one that begins alternates, so that a drift of the machine affects both. */
import { createRequire } from "node:module";
import { connect } from "../../src/client/sdk/index.ts";

const CALLERS = [1, 64];
const CALLS = ["put", "get"] as const;
/** The first rounds only warm up. Turns are short, because the time of an fsync drifts. */
const WARM_UP = 6;
const ROUNDS = 24;
const VALUE = "v".repeat(100);

type Call = (key: string) => Promise<unknown>;

const [endpoint = "", seconds] = process.argv.slice(2);
const turnMs = (Number(seconds) * 1000) / (CALLERS.length * CALLS.length * (ROUNDS + WARM_UP) * 2);
const { Etcd3 } = createRequire(import.meta.url)("etcd3");
const etcd3 = new Etcd3({ hosts: endpoint });
const kv = await connect({ endpoints: endpoint });
const clients: Record<"raftkv" | "etcd3", Record<"put" | "get", Call>> = {
  raftkv: { put: (key) => kv.put(key, VALUE), get: (key) => kv.get(key) },
  etcd3: { put: (key) => etcd3.put(key).value(VALUE).exec(), get: (key) => etcd3.get(key).string() },
};

async function callsPerSecond(call: Call, callers: number): Promise<number> {
  const startMs = performance.now();
  let count = 0;
  await Promise.all(
    Array.from({ length: callers }, async (_, at) => {
      for (; performance.now() < startMs + turnMs; count++) await call(`key/${at}`);
    }),
  );
  return (count * 1000) / (performance.now() - startMs);
}

const runtime = process.versions.bun ? `Bun ${process.versions.bun}` : `Node.js ${process.versions.node}`;
for (const callers of CALLERS)
  for (const call of CALLS) {
    const rates = { raftkv: 0, etcd3: 0 };
    const names = ["raftkv", "etcd3"] as const;
    for (let round = 1 - WARM_UP; round <= ROUNDS; round++)
      for (const name of round % 2 === 0 ? names : names.toReversed()) {
        const rate = await callsPerSecond(clients[name][call], callers);
        if (round > 0) rates[name] += rate / ROUNDS;
      }
    const figures = names.map((name) => `${name} ${Math.round(rates[name])}/s`).join(", ");
    process.stdout.write(
      `${runtime}, ${call}, ${callers} in flight: ${figures}, ratio ${(rates.raftkv / rates.etcd3).toFixed(2)}\n`,
    );
  }
etcd3.close();
await kv.close();
