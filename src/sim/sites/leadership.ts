import { check } from "../checks/violation.ts";
import type { WorkloadClients } from "../lifecycle/clients.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";

/** Enough to measure the links anew, to connect, and to hold a few elections. */
export const ELECTION_DEADLINE_MS = 15_000;

export interface Leadership {
  readonly machine: SimMachine;
  readonly term: number;
}

/** Resolves when one of the machines leads, and has acknowledged a write. Rejects with Violation. */
export async function awaitLeader(
  site: ClusterSite,
  clients: WorkloadClients,
  machines: readonly SimMachine[],
): Promise<Leadership> {
  const deadlineMs = site.clock.nowMs() + ELECTION_DEADLINE_MS;
  for (; ; await site.sleep(100)) {
    const statuses = await site.statusesOf(machines);
    for (const [at, machine] of machines.entries()) {
      const status = statuses[at];
      if (status?.role === "leader" && (await clients.put(machine))) return { machine, term: status.term };
    }
    check("A majority serves", site.clock.nowMs() < deadlineMs, () => {
      return `no leader accepts a write for ${ELECTION_DEADLINE_MS / 1000} s`;
    });
  }
}
