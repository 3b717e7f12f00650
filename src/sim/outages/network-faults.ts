/** Faults of DNS, IP addresses and connections. The majority must serve again while they last. */
import type { NetworkFault } from "../faults/fault-kinds.ts";
import type { Machine } from "../lifecycle/machine.ts";
import type { Site } from "../lifecycle/site.ts";
import type { NameFault } from "../world/rpc/address-plan.ts";

const STALE_MS = 5000;

export interface Scene {
  readonly site: Site;
  /** The members that stay intact, and can reach each other. */
  readonly majority: readonly [Machine, ...Machine[]];
  /** Whether a machine has changed its address in this round. */
  hasMoves: boolean;
}

export const NETWORK_FAULT_ACTIONS: Readonly<Record<NetworkFault, (scene: Scene) => Promise<void> | void>> = {
  namesSilent: (scene) => failNames(scene, "silent"),
  namesSlow: (scene) => failNames(scene, "slow"),
  namesUnknown: (scene) => failNames(scene, "unknown"),

  deadAddressBeside(scene) {
    const { addresses } = scene.site.network;
    for (const { host } of someOf(scene))
      addresses.records.set(host, [
        unusedIp(scene),
        ...(addresses.records.get(host) ?? [addresses.ipOf(host)]),
      ]);
  },

  /** Moves one member to a new IP address. DNS stays stale, so the member itself must tell the others. */
  async oneMoved(scene) {
    const machine = scene.site.environment.random.pick(scene.majority);
    if (!scene.hasMoves) await move(scene, new Map([[machine, unusedIp(scene)]]));
  },

  async allMoved(scene) {
    await move(scene, new Map(scene.site.machines.map((machine) => [machine, unusedIp(scene)])));
    await correctNames(scene);
  },

  async addressesSwapped(scene) {
    const { machines, network, environment } = scene.site;
    const ips = machines.map(({ host }) => network.addresses.ipOf(host));
    const shift = environment.random.int(1, ips.length - 1);
    await move(scene, new Map(machines.map((machine, at) => [machine, ips.at(at - shift) ?? ""])));
    await correctNames(scene);
  },

  /** A member of another cluster gets the address from which a member has moved. */
  async addressReused(scene) {
    const { spare, network, environment } = scene.site;
    const machine = environment.random.pick(scene.majority);
    if (scene.hasMoves) return;
    const moves = new Map([
      [spare, network.addresses.ipOf(machine.host)],
      [machine, unusedIp(scene)],
    ]);
    await move(scene, moves);
    network.addresses.records.delete(spare.host);
    spare.flags = { ...machine.flags, state: "new", initialCluster: [spare.address] };
    spare.start();
  },

  connectionsForgotten(scene) {
    for (const { host } of someOf(scene)) scene.site.network.forget(host);
  },

  connectionsReset(scene) {
    const hosts = new Set(someOf(scene).map(({ host }) => host));
    for (const port of scene.site.network.ports.values())
      if (hosts.has(port.host)) for (const reset of port.onClose) reset();
  },

  rebooted: (scene) => reboot(scene, someOf(scene)),
};

/** Returns one member of the majority, several, or all. */
function someOf({ site, majority }: Scene): readonly Machine[] {
  const { random } = site.environment;
  return random.shuffle(majority).slice(0, random.pick([1, 2, majority.length]));
}

function unusedIp({ site }: Scene): string {
  return `ip${site.environment.random.int(0, 2 ** 30)}`;
}

/** Breaks DNS for some members. After an address change DNS is only slowed, because members may need it to find each other. */
function failNames(scene: Scene, fault: NameFault): void {
  if (scene.hasMoves && fault !== "slow") return;
  for (const { host } of someOf(scene)) scene.site.network.addresses.faults.set(host, fault);
}

/** Gives machines other addresses, under their running members or with a reboot. Their names keep the former addresses. */
async function move(scene: Scene, ips: ReadonlyMap<Machine, string>): Promise<void> {
  const { network, environment } = scene.site;
  scene.hasMoves = true;
  for (const [{ host }, ip] of ips) {
    network.addresses.records.set(host, [network.addresses.ipOf(host)]);
    network.addresses.moved.set(host, ip);
    network.forget(host);
  }
  if (environment.random.chance(0.7))
    await reboot(
      scene,
      scene.majority.filter((machine) => ips.has(machine)),
    );
}

async function correctNames({ site }: Scene): Promise<void> {
  await site.sleep(STALE_MS);
  site.network.addresses.records.clear();
  site.network.addresses.faults.clear();
}

/** Cuts a machine's power without closing its connections, so peers get no reset. */
export function unplug(site: Site, machine: Machine): void {
  site.network.forget(machine.host);
  machine.losePower();
}

async function reboot({ site }: Scene, machines: readonly Machine[]): Promise<void> {
  const { random } = site.environment;
  for (const machine of machines) unplug(site, machine);
  for (const machine of random.shuffle(machines)) {
    await site.sleep(random.pick([10, 300, 2000]));
    machine.start();
  }
}
