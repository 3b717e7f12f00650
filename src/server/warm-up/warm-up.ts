/**
 * Gets the code of calls compiled before clients need it, by calling a scratch cluster in memory (P23). A call passes through more than a
 * thousand functions, and compiling them under load delays the calls of the first seconds by hundreds of milliseconds.
 */
import type { WarmingMember } from "../options.ts";
import { ScratchClient } from "./scratch-client.ts";
import { ScratchCluster } from "./scratch-cluster.ts";

const ROUNDS = 300;
const MAX_MS = 10_000;
/** Every so many rounds have concurrent calls, a transaction, and a compaction. No interval is a multiple of the number of members. */
const EVERY = { burst: 4, transaction: 10, compaction: 50 } as const;

/** With less, the warm-up would take the CPU time that elections need, or the memory that data needs. */
const MIN_CORES = 0.5;
const MIN_MEMORY_BYTES = 256 * 1024 * 1024;

export interface WarmUpConditions {
  /** The value of RAFTKV_WARM_UP. */
  readonly setting: string | undefined;
  readonly hasJit: boolean;
  readonly cores: number;
  readonly memoryBytes: number;
}

export function shouldWarmUp({ setting, hasJit, cores, memoryBytes }: WarmUpConditions): boolean {
  const isOff = setting === "0" || setting === "false";
  return !isOff && hasJit && cores >= MIN_CORES && memoryBytes >= MIN_MEMORY_BYTES;
}

/** Resolves when the scratch cluster is gone. A failed call or member is only logged, but a bug in a handler ends the process. */
export async function warmUp(
  { system, log, use, stop }: WarmingMember,
  maxRounds: number = ROUNDS,
): Promise<void> {
  const { clock } = system;
  const startMs = clock.nowMs();
  const end = new AbortController();
  const ended = Promise.withResolvers<void>();
  const giveUp = (): void => ended.resolve();
  end.signal.addEventListener("abort", () => ended.reject(end.signal.reason));
  stop.addEventListener("abort", giveUp, { signal: end.signal });
  let rounds = 0;
  const run = async (cluster: ScratchCluster): Promise<void> => {
    const clients = (await cluster.start()).map((client) => new ScratchClient(client));
    // Not earlier, because the code of a start is not worth compiling.
    system.compileEagerly();
    for (; rounds < maxRounds && !use.isBusy; rounds++) await runRound(clients, rounds);
  };
  try {
    using cluster = new ScratchCluster(system, end);
    cluster.clock.setTimer(MAX_MS, giveUp);
    await Promise.race([run(cluster), ended.promise]);
    log.info("the warm-up has ended", { rounds, ms: Math.round(clock.nowMs() - startMs) });
  } catch (error) {
    log.warn("the warm-up has failed, so the first calls will be slow", { error }, null);
  }
}

async function runRound(clients: readonly ScratchClient[], round: number): Promise<void> {
  const client = clients[round % clients.length] as ScratchClient;
  if (round % EVERY.burst === 0) {
    await Promise.all(clients.flatMap((each) => [each.put(round), each.get(round)]));
  } else {
    await client.put(round);
    await client.get(round);
  }
  if (round % EVERY.transaction === 0) await client.createAndDelete(round);
  if (round % EVERY.compaction === 0) await client.leaseAndCompact(round);
}
