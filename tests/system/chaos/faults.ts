import { requireDefined } from "../../../src/base/assert.ts";
import type { Random } from "../../../src/base/random.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import type { ChaosTarget } from "./target.ts";
import { PASS, type Treatment } from "./link-proxy.ts";
import { ChaosMembership } from "./membership.ts";
import type { Link } from "./network.ts";
import type { PacketFaults } from "./packet-faults.ts";
import { describeFault, type Fault, type PlannedFault, type Shape, type Victim } from "./plan.ts";

/** Causes the planned faults. No process is killed or paused by two faults at the same time. */
export class ChaosFaults {
  readonly #cluster: ChaosTarget;
  readonly #random: Random;
  readonly #log: (line: string) => void;
  readonly #membership: ChaosMembership;
  readonly #packets: PacketFaults | undefined;
  /** Processes that a fault is using. */
  readonly #inUse = new Set<MemberId | "frontend">();
  /** How many faults have begun. */
  count = 0;

  constructor(cluster: ChaosTarget, random: Random, log: (line: string) => void, packets?: PacketFaults) {
    this.#packets = packets;
    this.#cluster = cluster;
    this.#random = random;
    this.#log = log;
    this.#membership = new ChaosMembership(cluster, random);
  }

  /** Resolves when the fault is over. Rejects when a process does not start or end in time. */
  async run({ fault, afterMs, forMs }: PlannedFault): Promise<void> {
    await Bun.sleep(afterMs);
    switch (fault.kind) {
      case "kill":
        return this.#withServers(fault, await this.#freeVictim(fault.victim), (ids) =>
          this.#kill(ids, forMs),
        );
      case "killAll":
        return this.#withServers(fault, this.#freeMembers(), (ids) => this.#kill(ids, forMs));
      case "pause":
        return this.#withServers(fault, await this.#freeVictim(fault.victim), (ids) =>
          this.#pause(ids, forMs),
        );
      case "rollingRestart":
        return this.#withServers(fault, this.#freeMembers(), (ids) => this.#rollingRestart(ids, forMs));
      case "link":
        return this.#link(fault, forMs);
      case "narrow":
      case "blockedPort":
      case "oneWay":
        return this.#disturbPackets(fault, forMs);
      case "reset":
        return this.#reset(fault);
      case "partition":
        return this.#partition(fault, forMs);
      case "add":
        return this.#changeMembership(fault, (claim) => this.#membership.add(claim));
      case "remove":
        return this.#changeMembership(fault, async () =>
          this.#membership.remove(await this.#victim(fault.victim)),
        );
      case "transfer":
        return this.#changeMembership(fault, () => this.#membership.transfer());
      case "killFrontend":
        return this.#killFrontend(fault, forMs);
    }
  }

  #begin(fault: Fault, where: string): void {
    this.count += 1;
    this.#log(`${describeFault(fault)}: ${where}`);
  }

  #freeMembers(): readonly MemberId[] {
    return this.#cluster.members.map(({ id }) => id).filter((id) => !this.#inUse.has(id));
  }

  async #victim(victim: Victim): Promise<MemberId | null> {
    const leader = (await this.#cluster.findLeader())?.id ?? null;
    const ids = this.#cluster.members.map(({ id }) => id);
    if (victim === "leader" && leader !== null) return leader;
    const [first, ...others] = victim === "follower" ? ids.filter((id) => id !== leader) : ids;
    return first === undefined ? null : this.#random.pick([first, ...others]);
  }

  /** Returns the victim, or another member if a fault is using the victim, or nothing if all are in use. */
  async #freeVictim(victim: Victim): Promise<readonly MemberId[]> {
    const id = await this.#victim(victim);
    return id === null || this.#inUse.has(id) ? this.#freeMembers().slice(0, 1) : [id];
  }

  async #withServers(
    fault: Fault,
    ids: readonly MemberId[],
    run: (ids: readonly MemberId[]) => Promise<void>,
  ): Promise<void> {
    if (ids.length === 0) return;
    for (const id of ids) this.#inUse.add(id);
    try {
      this.#begin(fault, `server ${ids.join(", ")}`);
      await run(ids);
    } finally {
      for (const id of ids) this.#inUse.delete(id);
    }
  }

  async #kill(ids: readonly MemberId[], forMs: number): Promise<void> {
    await Promise.all(ids.map((id) => this.#cluster.end(id, "SIGKILL")));
    await Bun.sleep(forMs);
    await Promise.all(ids.map((id) => this.#cluster.startServer(id)));
  }

  async #pause(ids: readonly MemberId[], forMs: number): Promise<void> {
    for (const id of ids) this.#cluster.pause(id);
    await Bun.sleep(forMs);
    for (const id of ids) this.#cluster.resume(id);
  }

  async #rollingRestart(ids: readonly MemberId[], forMs: number): Promise<void> {
    for (const id of ids) {
      await this.#cluster.end(id, "SIGTERM");
      await this.#cluster.startServer(id);
      await Bun.sleep(forMs);
    }
  }

  async #link(fault: Extract<Fault, { kind: "link" }>, forMs: number): Promise<void> {
    const id = await this.#victim(fault.victim);
    if (id === null) return;
    const members = this.#random.shuffle(this.#cluster.members.map((member) => member.id));
    const others = members.filter((other) => other !== id).slice(0, fault.links === "one" ? 1 : Infinity);
    const links = others.flatMap((other): (readonly [MemberId, MemberId])[] => [
      ...(fault.direction === "in" ? [] : [[id, other] as const]),
      ...(fault.direction === "out" ? [] : [[other, id] as const]),
    ]);
    this.#begin(fault, `server ${id} and ${others.join(", ")}`);
    await this.#treat(links, fault.treatment, forMs);
  }

  async #disturbPackets(
    fault: Extract<Fault, { kind: "narrow" | "blockedPort" | "oneWay" }>,
    forMs: number,
  ): Promise<void> {
    const packets = requireDefined(this.#packets, "only a run with PacketFaults plans them");
    const id = await this.#victim(fault.victim);
    if (id === null) return;
    const { network, ids } = this.#cluster;
    const inward = ids.filter((other) => other !== id).map((other): Link => [other, id]);
    const outward = inward.map(([other]): Link => [id, other]);
    this.#begin(fault, `server ${id}`);
    if (fault.kind === "narrow")
      return packets.narrow(network.packetsOf([...inward, ...outward]), fault.mbits, forMs);
    if (fault.kind === "blockedPort")
      return packets.drop({ ...network.packetsOf(inward), fromPorts: [] }, forMs);
    return packets.drop(network.packetsOf(fault.direction === "in" ? inward : outward), forMs);
  }

  async #reset(fault: Extract<Fault, { kind: "reset" }>): Promise<void> {
    const id = await this.#victim(fault.victim);
    if (id === null) return;
    this.#begin(fault, `server ${id}`);
    for (const other of this.#cluster.ids) if (other !== id) this.#cluster.network.reset(id, other);
  }

  async #partition(fault: Extract<Fault, { kind: "partition" }>, forMs: number): Promise<void> {
    const leader = await this.#victim("leader");
    if (leader === null) return;
    const ids = this.#random.shuffle(this.#cluster.members.map(({ id }) => id));
    const [left, right] = sides(
      fault.shape,
      leader,
      ids.filter((id) => id !== leader),
    );
    this.#begin(fault, `servers ${left.join(", ")} | ${right.join(", ")}`);
    const links = left.flatMap((a) => right.flatMap((b) => [[a, b] as const, [b, a] as const]));
    await this.#treat(links, fault.treatment, forMs);
  }

  async #treat(links: readonly Link[], treatment: Treatment, forMs: number): Promise<void> {
    for (const [from, to] of links) this.#cluster.network.treat(from, to, treatment);
    await Bun.sleep(forMs);
    for (const [from, to] of links) this.#cluster.network.treat(from, to, PASS);
  }

  /** `change` returns its result for the log. It calls `claim` before it uses a process, which can be refused. */
  async #changeMembership(
    fault: Fault,
    change: (claim: (id: MemberId) => boolean) => Promise<string>,
  ): Promise<void> {
    this.#begin(fault, "begins");
    const claimed: MemberId[] = [];
    const claim = (id: MemberId): boolean => {
      if (this.#inUse.has(id)) return false;
      this.#inUse.add(id);
      claimed.push(id);
      return true;
    };
    try {
      this.#log(`${describeFault(fault)}: ${await change(claim)}`);
    } finally {
      for (const id of claimed) this.#inUse.delete(id);
    }
  }

  async #killFrontend(fault: Fault, forMs: number): Promise<void> {
    if (this.#inUse.has("frontend")) return;
    this.#inUse.add("frontend");
    try {
      this.#begin(fault, "the frontend");
      await this.#cluster.end("frontend", "SIGKILL");
      await Bun.sleep(forMs);
      await this.#cluster.startFrontend();
    } finally {
      this.#inUse.delete("frontend");
    }
  }
}

/** Returns two groups of servers that cannot reach each other. A server in neither group reaches both. */
function sides(
  shape: Shape,
  leader: MemberId,
  followers: readonly MemberId[],
): readonly [readonly MemberId[], readonly MemberId[]] {
  const minority = Math.floor(followers.length / 2);
  switch (shape) {
    case "leaderAlone":
      return [[leader], followers];
    case "leaderInMinority":
      return [[leader, ...followers.slice(0, minority - 1)], followers.slice(minority - 1)];
    case "leaderInMajority":
      return [[leader, ...followers.slice(minority)], followers.slice(0, minority)];
    case "bridge": {
      const others = followers.slice(1);
      const half = Math.floor(others.length / 2);
      return [[leader, ...others.slice(0, half)], others.slice(half)];
    }
  }
}
