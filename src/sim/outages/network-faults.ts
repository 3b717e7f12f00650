/** Faults of DNS, IP addresses and connections. A majority of the members must resume serving even while these faults persist. */
import type { NetworkFault } from "../faults/fault-kinds.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import type { DnsFault } from "../world/os/address-plan.ts";

const STALE_DNS_DURATION_MS = 5000;

export interface NetworkFaultContext {
  readonly site: ClusterSite;
  /** The members that stay intact, and can reach each other. */
  readonly healthyMajority: readonly [SimMachine, ...SimMachine[]];
  /** Whether a machine has changed its address in this round. */
  hasAnyMachineChangedAddress: boolean;
}

export const NETWORK_FAULT_ACTIONS: Readonly<
  Record<NetworkFault, (context: NetworkFaultContext) => Promise<void> | void>
> = {
  namesSilent: (context) => breakDns(context, "silent"),
  namesSlow: (context) => breakDns(context, "slow"),
  namesUnknown: (context) => breakDns(context, "unknown"),

  deadAddressBeside(context) {
    const { simDns } = context.site.network;
    for (const { host } of pickSomeHealthyMachines(context))
      simDns.dnsOverrides.set(host, [
        unusedIp(context),
        ...(simDns.dnsOverrides.get(host) ?? [simDns.ipOf(host)]),
      ]);
  },

  /** Moves one member to a new IP address. DNS stays stale, so the member itself must tell the others. */
  async oneMoved(context) {
    const machine = context.site.environment.random.pick(context.healthyMajority);
    if (!context.hasAnyMachineChangedAddress)
      await changeAddresses(context, new Map([[machine, unusedIp(context)]]));
  },

  async allMoved(context) {
    await changeAddresses(
      context,
      new Map(context.site.machines.map((machine) => [machine, unusedIp(context)])),
    );
    await restoreDns(context);
  },

  async addressesSwapped(context) {
    const { machines, network, environment } = context.site;
    const ips = machines.map(({ host }) => network.simDns.ipOf(host));
    const shift = environment.random.int(1, ips.length - 1);
    await changeAddresses(
      context,
      new Map(machines.map((machine, at) => [machine, ips.at(at - shift) ?? ""])),
    );
    await restoreDns(context);
  },

  /** Moves a member to a new IP address, and starts another cluster at its old address. */
  async addressReused(context) {
    const { spareMachine, network, environment } = context.site;
    const machine = environment.random.pick(context.healthyMajority);
    if (context.hasAnyMachineChangedAddress) return;
    const moves = new Map([
      [spareMachine, network.simDns.ipOf(machine.host)],
      [machine, unusedIp(context)],
    ]);
    await changeAddresses(context, moves);
    network.simDns.dnsOverrides.delete(spareMachine.host);
    spareMachine.flags = {
      ...machine.flags,
      initialClusterState: "new",
      initialCluster: [spareMachine.address],
    };
    spareMachine.start();
  },

  connectionsForgotten(context) {
    for (const { host } of pickSomeHealthyMachines(context)) context.site.network.blackholeConnections(host);
  },

  connectionsReset(context) {
    const hosts = new Set(pickSomeHealthyMachines(context).map(({ host }) => host));
    context.site.network.resetConnections((host) => hosts.has(host));
  },

  rebooted: (context) => reboot(context, pickSomeHealthyMachines(context)),
};

/** Picks one, two or all machines of `healthyMajority`, as the targets of a fault that must not stop them from serving. */
function pickSomeHealthyMachines({ site, healthyMajority }: NetworkFaultContext): readonly SimMachine[] {
  const { random } = site.environment;
  return random.shuffle(healthyMajority).slice(0, random.pick([1, 2, healthyMajority.length]));
}

function unusedIp({ site }: NetworkFaultContext): string {
  return `ip${site.environment.random.int(0, 2 ** 30)}`;
}

/**
 * Injects a DNS fault at some members. If a machine has changed its address in this round, only the fault "slow" is
 * injected, because the members may need working DNS to find each other.
 */
function breakDns(context: NetworkFaultContext, fault: DnsFault): void {
  if (context.hasAnyMachineChangedAddress && fault !== "slow") return;
  for (const { host } of pickSomeHealthyMachines(context))
    context.site.network.simDns.dnsFaultByHost.set(host, fault);
}

/** Gives machines new IP addresses, with or without a reboot. DNS keeps returning their old addresses. */
async function changeAddresses(
  context: NetworkFaultContext,
  ips: ReadonlyMap<SimMachine, string>,
): Promise<void> {
  const { network, environment } = context.site;
  context.hasAnyMachineChangedAddress = true;
  for (const [{ host }, ip] of ips) {
    network.simDns.dnsOverrides.set(host, [network.simDns.ipOf(host)]);
    network.simDns.changedIpByHost.set(host, ip);
    network.blackholeConnections(host);
  }
  if (environment.random.chance(0.7))
    await reboot(
      context,
      context.healthyMajority.filter((machine) => ips.has(machine)),
    );
}

async function restoreDns({ site }: NetworkFaultContext): Promise<void> {
  await site.sleep(STALE_DNS_DURATION_MS);
  site.network.simDns.dnsOverrides.clear();
  site.network.simDns.dnsFaultByHost.clear();
}

/** Cuts a machine's power without closing its connections, so peers get no reset. */
export function cutPowerWithoutTcpReset(site: ClusterSite, machine: SimMachine): void {
  site.network.blackholeConnections(machine.host);
  machine.losePower();
}

async function reboot({ site }: NetworkFaultContext, machines: readonly SimMachine[]): Promise<void> {
  const { random } = site.environment;
  for (const machine of machines) cutPowerWithoutTcpReset(site, machine);
  for (const machine of random.shuffle(machines)) {
    await site.sleep(random.pick([10, 300, 2000]));
    machine.start();
  }
}
