/**
 * Checks liveness under DNS and address faults. A connected majority with intact files must serve within a deadline,
 * and none of its members may exit. As in TigerBeetle's simulator, the faults persist during the check. Healing first
 * would hide bugs in which a member is stuck until the fault ends.
 *
 * In the seeds 14, 30, 46 and so on, the members of a lifecycle run have host names. The real resolver, dialer and
 * client choose their addresses and connections. In each round a minority is killed, paused or cut off, and up to three
 * of these events hit the others:
 *
 * - names: a name server that is silent, slow, stale or knows no names; a dead address beside a live one
 * - addresses: one member or all move, with or without a reboot; members swap addresses; another cluster gets a former
 *   address
 * - connections: forgotten by a firewall; reset; left open by machines that reboot
 *
 * A majority serves: each of its members accepts a write within 10 s, and none exits, while the faults stay. Only when
 * all members have moved are their names corrected, after 5 s. Outage runs do not cover TLS, frontends, or the protocol
 * of DNS.
 */
import { check } from "../checks/violation.ts";
import type { NetworkFault } from "../faults/fault-kinds.ts";
import type { WorkloadClients } from "../lifecycle/clients.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { PHASE_EVENT_SUBJECT } from "../trace.ts";
import {
  NETWORK_FAULT_ACTIONS,
  cutPowerWithoutTcpReset,
  type NetworkFaultContext,
} from "./network-faults.ts";

/** The deadline for serving again: enough for a connect timeout, a slow DNS lookup, and a few elections. */
const AVAILABILITY_TIMEOUT_MS = 10_000;
/** The wait before each round, in which members connect to each other and save their peers' addresses. */
const PEER_CONNECT_WAIT_MS = 5000;

type NetworkFaultList = readonly [NetworkFault, ...NetworkFault[]];

/** Injects network faults, checks that the majority serves, and heals. Rejects with Violation. */
export async function runOutageRound(
  site: ClusterSite,
  clients: WorkloadClients,
  kinds: NetworkFaultList,
): Promise<void> {
  const { random, faultCounter, recordTraceEvent } = site.environment;
  clients.shouldWrite = false;
  await site.sleep(PEER_CONNECT_WAIT_MS);
  recordTraceEvent({ subject: PHASE_EVENT_SUBJECT, what: "names, addresses and connections fail" });
  const order = await machinesWithLeaderFirst(site);
  if (kinds.includes("connectionsForgotten") && random.chance(0.3))
    await checkBlackholedConnections(site, clients, order.at(-1) ?? site.machines[0]);
  const candidates = random.chance(0.5) ? order : random.shuffle(order);
  const minority = candidates.slice(0, random.pick([0, 1, order.length >> 1]));
  const [first = site.machines[0], ...others] = candidates.slice(minority.length);
  const context: NetworkFaultContext = {
    site,
    healthyMajority: [first, ...others],
    hasAnyMachineChangedAddress: false,
  };
  const events = Array.from({ length: random.int(1, 3) }, () => async (): Promise<void> => {
    const kind = random.pick(kinds);
    site.traceOperatorAction(kind);
    faultCounter.increment(kind);
    await NETWORK_FAULT_ACTIONS[kind](context);
  });
  const losses = minority.map((machine) => async (): Promise<void> => takeMemberDown(site, machine));
  clients.shouldWrite = random.chance(0.7);
  for (const machine of site.machines) machine.lastExitError = "";
  for (const event of random.shuffle([...events, ...losses])) {
    await event();
    await site.sleep(random.pick([0, 300, 1500]));
  }
  await checkMajorityServes(context, clients);
  await heal(site, clients);
  faultCounter.increment("recovered");
}

async function machinesWithLeaderFirst(site: ClusterSite): Promise<readonly SimMachine[]> {
  const statuses = await site.statusesOf(site.machines);
  const leaders = site.machines.filter((_, at) => statuses[at]?.role === "leader");
  return [...new Set([...leaders, ...site.machines])];
}

/**
 * Silently drops a follower's connections, then sends one put to that follower. The client's timeout is shorter than
 * the timeout of a forwarded write. So the put succeeds only if the members detect the dead connections early.
 */
async function checkBlackholedConnections(
  site: ClusterSite,
  clients: WorkloadClients,
  follower: SimMachine,
): Promise<void> {
  site.traceOperatorAction(`a firewall forgets the connections of ${follower.host}`);
  site.network.blackholeConnections(follower.host);
  check("A majority serves", await clients.put(follower), () => {
    return `a put at ${follower.host} fails after a firewall has forgotten its connections`;
  });
}

function takeMemberDown(site: ClusterSite, machine: SimMachine): void {
  const { random, faultCounter } = site.environment;
  const kind = random.pick(["memberDown", "powerCut", "memberCutOff", "memberPaused"] as const);
  site.traceOperatorAction(`${kind} at ${machine.host}`);
  if (kind === "memberPaused") return machine.pause();
  faultCounter.increment(kind);
  if (kind === "memberDown") return machine.kill();
  site.isolatedHosts.add(machine.host);
  if (kind === "powerCut") cutPowerWithoutTcpReset(site, machine);
}

async function checkMajorityServes(
  { site, healthyMajority }: NetworkFaultContext,
  clients: WorkloadClients,
): Promise<void> {
  const serving = await Promise.all(
    healthyMajority.map((each) => site.pollUntil(() => clients.put(each), AVAILABILITY_TIMEOUT_MS)),
  );
  for (const { host, lastExitError } of [...healthyMajority, site.spareMachine])
    check(
      "A majority serves",
      lastExitError === "",
      () => `${host} has exited with intact files: ${lastExitError}`,
    );
  check("A majority serves", !serving.includes(false), () => {
    return `${healthyMajority[serving.indexOf(false)]?.host} accepts no write for ${AVAILABILITY_TIMEOUT_MS / 1000} s`;
  });
}

async function heal(site: ClusterSite, clients: WorkloadClients): Promise<void> {
  site.traceOperatorAction("ends all faults");
  site.network.simDns.dnsOverrides.clear();
  site.network.simDns.dnsFaultByHost.clear();
  site.isolatedHosts.clear();
  site.spareMachine.kill();
  for (const machine of site.machines) {
    machine.resume();
    machine.start();
  }
  for (const machine of site.machines) {
    const serves = async (): Promise<boolean> =>
      (await clients.verifyAllWrites(machine)) && clients.put(machine);
    await site.requireEventually(`${machine.host} serves all writes`, serves);
  }
}
