/** Counts the work of three whole members with the default configuration, in virtual time. Every run has the same result. */
import { requireDefined } from "../../../src/base/assert.ts";
import { defaultConfig } from "../../../src/base/config/config.ts";
import { createEngine } from "../../../src/server/engine.ts";
import type { SimMachine } from "../../../src/sim/lifecycle/machine.ts";
import type { ClusterSite } from "../../../src/sim/lifecycle/site.ts";
import { settingsFromSeed } from "../../../src/sim/settings.ts";
import {
  leaseGrantRequest,
  etcdRequest,
  type SimEtcdRequest,
  type ProtoFields,
} from "../../../src/sim/world/clients/etcd-messages.ts";
import { range } from "../../../src/sim/world/cluster.ts";
import type { SimProcess } from "../../../src/sim/world/process.ts";
import { atSite } from "../../server/recording/simulated-site.ts";

export const COUNTS = ["turns", "chores", "timers", "messages", "fsyncs", "file writes"] as const;
type Counts = Record<(typeof COUNTS)[number], number>;

const IDLE_SECONDS = 10;
const LONE_CALLS = 20;
const CALLERS = 64;
const PUTS_PER_CALLER = 5;
/** Long enough for all members to finish the work of a call. */
const SETTLE_MS = 3;
const PUT = etcdRequest("KV/Put", [1, "key"], [2, "v".repeat(100)]);

/** Returns for each load the COUNTS of one operation, summed over the members and rounded to hundredths. */
export async function simulatedCosts(): Promise<Record<string, number[]>> {
  const costs: Record<string, number[]> = {};
  const story = async (site: ClusterSite): Promise<void> => {
    const counts = startCountedMembers(site);
    await site.learnClusterIdFrom(site.machines[0]);
    // A member saves its metrics after an interval with a call, so this call must be well before the idle load.
    const follower = await followerOf(site);
    await site.sleep(5000);
    await runLoads(site, follower, async (name, operations, load) => {
      await site.sleep(SETTLE_MS);
      for (const count of COUNTS) counts[count] = 0;
      await load();
      costs[name] = COUNTS.map((count) => Math.round((100 * counts[count]) / operations) / 100);
    });
  };
  const drawn = settingsFromSeed(1);
  await atSite(1, story, {
    ...drawn,
    network: { ...drawn.network, latencyMinUs: 100, latencyMaxUs: 100 },
    disk: { ...drawn.disk, latencyMinUs: 300, latencyMaxUs: 300 },
    maxSegmentBytes: 1024 * 1024,
  });
  return costs;
}

function startCountedMembers({ machines, network }: ClusterSite): Counts {
  const counts: Counts = { turns: 0, chores: 0, timers: 0, messages: 0, fsyncs: 0, "file writes": 0 };
  const hosts = new Set(machines.map(({ host }) => host));
  // The network asks for the latency of each TCP segment.
  network.latencyUs = (sender) => {
    const { process, peer } = sender;
    // Some simulated sockets have tiny buffers, which would split the writes.
    sender.bufferBytes = Infinity;
    if (hosts.has(process.host) && hosts.has(peer.process.host)) counts.messages += 1;
    return network.randomLatencyUs();
  };
  for (const machine of machines) {
    // Warnings of slowness depend on the real time.
    machine.config = { ...defaultConfig(), slowCallThresholds: { callMs: Infinity, applyMs: Infinity } };
    machine.flags.initialCluster = machines.map(({ address }) => address);
    machine.drive.onOperation = (name) => {
      if (/^(?:append\.)?sync/.test(name)) counts.fsyncs += 1;
      if (/^(?:writeFile|append\.(?:append|pad|overwrite))/.test(name)) counts["file writes"] += 1;
    };
    machine.serverDependencyOverrides = {
      createEngine: (parts) => {
        const engine = createEngine(parts);
        engine.node.addObserver({
          beforeTurn: () => (counts.turns += 1),
          afterTurn: () => (counts.chores += 1),
        });
        (parts.clock as SimProcess).onTimerFired = () => (counts.timers += 1);
        return engine;
      },
    };
    machine.start();
  }
  return counts;
}

type Measure = (name: string, operations: number, load: () => Promise<unknown>) => Promise<void>;

async function runLoads(site: ClusterSite, follower: SimMachine, measure: Measure): Promise<void> {
  const call = (query: SimEtcdRequest): Promise<ProtoFields> => succeed(site, follower, query);
  const alone = (operation: () => Promise<unknown>) => async (): Promise<void> => {
    for (let done = 0; done < LONE_CALLS; done++) {
      await operation();
      await site.sleep(SETTLE_MS);
    }
  };
  await measure("idle second", IDLE_SECONDS, () => site.sleep(IDLE_SECONDS * 1000));
  await call(PUT);
  await measure(
    "lone put",
    LONE_CALLS,
    alone(() => call(PUT)),
  );
  await measure(
    "lone get",
    LONE_CALLS,
    alone(() => call(etcdRequest("KV/Range", [1, "key"]))),
  );

  for (const lease of [1n, 2n]) await call(leaseGrantRequest(lease, 600));
  let locks = 0;
  const lock = (): Promise<ProtoFields> =>
    call(etcdRequest("v3lockpb.Lock/Lock", [1, "lock"], [2, 1 + (locks++ % 2)]));
  let held = await lock();
  const handOver = async (): Promise<void> => {
    const waiting = lock();
    await site.sleep(SETTLE_MS);
    await call(etcdRequest("v3lockpb.Lock/Unlock", [1, held.byteStringField(2)]));
    held = await waiting;
  };
  await measure("lock handover", LONE_CALLS, alone(handOver));

  const keepPutting = async (caller: number): Promise<void> => {
    // Callers that begin together would stay in one batch.
    await site.sleep(caller / CALLERS);
    for (let done = 0; done < PUTS_PER_CALLER; done++) await call(PUT);
  };
  await measure("put under load", CALLERS * PUTS_PER_CALLER, () =>
    Promise.all(range(CALLERS).map(keepPutting)),
  );
}

async function followerOf(site: ClusterSite): Promise<SimMachine> {
  const status = await succeed(site, site.machines[0], etcdRequest("Maintenance/Status"));
  const firstLeads = status.bigIntegerField(4) === status.repeatedMessageField(1)[0]?.bigIntegerField(2);
  return requireDefined(site.machines[firstLeads ? 1 : 0], "a site has three machines");
}

async function succeed(site: ClusterSite, machine: SimMachine, query: SimEtcdRequest): Promise<ProtoFields> {
  const answer = await site.callEtcdApi(machine, query);
  if (typeof answer === "string") throw new Error(`${query.method} has failed: ${answer}`);
  return answer;
}
