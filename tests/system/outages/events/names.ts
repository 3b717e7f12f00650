/** Events of name servers and IP addresses. Members are killed here, so that the time of an orderly stop does not hide that of the names. */
import { requireDefined } from "../../../../src/base/assert.ts";
import type { NameFault } from "../../../harness/name-server.ts";
import { MEMBERS, SPARE_MACHINE } from "../run/members.ts";
import type { Site } from "../run/site.ts";
import { FAULT_MS, type Kind, type Kinds, type Occasion } from "./kind.ts";

/** Longer than the 5 s for which a resolver waits for a name server. */
const NAME_FAULT_MS = 10_000;

export const FAILOVER_WITHOUT_DNS = "dns-silent-leader-dies";

function failNames(site: Site, fault: NameFault, ids: readonly number[]): void {
  const clients = ids.map((n) => site.network.addressOf(n));
  for (const server of site.nameServers) server.fail(fault, clients);
}

function healNames(site: Site): void {
  site.log("the name servers work");
  for (const server of site.nameServers) server.heal();
}

/** Makes the targets and their peers dial each other again. */
function reconnect(site: Site, { targets, random }: Occasion): Promise<void> {
  if (random.chance(0.5)) return site.restart(targets, "SIGKILL");
  site.log("connections are reset");
  return site.firewall.reset(targets);
}

function reconnectingWith(fault: NameFault): Kind {
  return {
    async run(site, occasion) {
      failNames(site, fault, occasion.targets);
      await reconnect(site, occasion);
      await Bun.sleep(NAME_FAULT_MS);
      healNames(site);
    },
  };
}

async function dieWithoutNames(site: Site, { targets }: Occasion): Promise<void> {
  failNames(site, "silent", MEMBERS);
  await site.kill(targets);
  await Bun.sleep(NAME_FAULT_MS);
  healNames(site);
  site.start(targets);
}

function freeAddresses({ pool, network }: Site): readonly string[] {
  return pool.filter((ip) => network.ids.every((id) => network.addressOf(id) !== ip));
}

/** Starts the members again at these addresses. Their names follow after `staleMs`. */
async function returnAt(
  site: Site,
  ids: readonly number[],
  ips: readonly string[],
  staleMs: number,
): Promise<void> {
  const members = ids.filter((n) => n !== SPARE_MACHINE);
  await site.kill(members);
  if (staleMs > 0) for (const server of site.nameServers) server.freeze();
  await site.network.move(
    new Map(ids.map((n, at) => [n, requireDefined(ips[at], "there are enough addresses")])),
  );
  site.log(ids.map((n) => `m${n} is at ${site.network.addressOf(n)}`).join(", "));
  site.start(ids);
  await Bun.sleep(staleMs);
  healNames(site);
}

export const NAME_EVENTS: Kinds = {
  [FAILOVER_WITHOUT_DNS]: { target: "leader", run: dieWithoutNames },
  "dns-silent-follower-dies": { target: "follower", run: dieWithoutNames },
  "dns-silent": reconnectingWith("silent"),
  "dns-slow": reconnectingWith({ delayMs: 1500 }),
  "dns-nxdomain": reconnectingWith("nxdomain"),
  "dns-first-dead": {
    async run(site, { targets }) {
      site.nameServers[0]?.fail("silent");
      await site.restart(targets, "SIGKILL");
      // Nothing urges an operator to repair this fault, so the cluster has to recover with it.
      await site.served(MEMBERS);
      healNames(site);
    },
  },
  "dns-stale": { run: (site, { targets }) => returnAt(site, targets, freeAddresses(site), FAULT_MS) },
  "new-ips": { run: (site, { targets }) => returnAt(site, targets, freeAddresses(site), 0) },
  "swapped-ips": {
    sizes: [2, 3],
    run(site, { targets, first }) {
      const ips = [...targets.slice(1), first].map((n) => site.network.addressOf(n));
      return returnAt(site, targets, ips, FAULT_MS);
    },
  },
  // A member of another cluster gets the former address of the first target.
  "reused-ip": {
    async run(site, { targets, first }) {
      const ips = [site.network.addressOf(first), ...freeAddresses(site)];
      await returnAt(site, [SPARE_MACHINE, ...targets], ips, FAULT_MS);
      await site.served(MEMBERS);
      await site.member(SPARE_MACHINE).service.stop("SIGKILL");
    },
  },
  "dead-address": {
    async run(site, occasion) {
      const { network } = site;
      const dead = freeAddresses(site).slice(-1);
      for (const n of occasion.targets)
        network.records.set(network.nameOf(n), occasion.random.shuffle([...dead, network.addressOf(n)]));
      await reconnect(site, occasion);
      await Bun.sleep(NAME_FAULT_MS);
      for (const n of occasion.targets) network.records.set(network.nameOf(n), [network.addressOf(n)]);
    },
  },
};
