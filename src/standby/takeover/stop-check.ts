/**
 * Checks whether the source's members are stopped (rule Y5). A refused connection proves nothing if the address never
 * worked from this machine, so the ports are first probed while the source still runs.
 *
 * Unless the operator confirms the stop, a member counts as stopped only after its ports have been closed for 30 s. If
 * a member comes back, the required downtime rises to three times as long as the member was down. For example, if a
 * supervisor restarts it after 20 s, it must next stay down for 60 s.
 */
import { isLocalAddress } from "../../base/config/peers.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { PortState } from "../../net/dialing/port-probe.ts";
import type { SourceMember } from "../../net/wire/wire.ts";
import type { ClusterLink } from "../rpc/link.ts";
import { advertisedMembers, identifyServerAt } from "../members.ts";
import type { StandbySyncDependencies } from "../dependencies.ts";

/**
 * How long a stopping member may still serve its existing connections, including a safety margin. etcd first stops
 * listening on its client ports, but keeps renewing leases on open streams for about 7 s. It closes its peer port last.
 */
const SHUTDOWN_DRAIN_MS = 15_000;
/**
 * How long a member must stay down to count as stopped: longer than systemd, Docker and the kubelet wait before a first
 * restart.
 */
export const MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS = 30_000;
/**
 * If a stopped member comes back after a time T, every member must then stay down for at least this multiple of T to
 * count as stopped. The factor exceeds 2 because the kubelet doubles its restart delay each time.
 */
const REQUIRED_TO_OBSERVED_DOWNTIME_RATIO = 3;

/**
 * Resolves to the source's members, each with the addresses that are reachable from this machine. Later, a member
 * counts as stopped when those addresses refuse connections. A refusal from an address that never worked would prove
 * nothing. The result also includes the members and addresses in `earlier`.
 */
export async function probeSourceMembers(
  parts: StandbySyncDependencies,
  source: ClusterLink,
  earlier: readonly SourceMember[],
): Promise<readonly SourceMember[]> {
  const advertised = await advertisedMembers(source);
  const seen = await Promise.all(advertised.map((member) => withReachableAddresses(parts, member)));
  const arePeersVisible =
    2 * seen.filter(({ peerAddresses }) => peerAddresses.length > 0).length > seen.length;
  const members = advertised.map((member, at) => {
    const found = [seen[at], earlier.find(({ id }) => id === member.id)].flatMap((each) => each ?? []);
    const clientAddresses = [...new Set(found.flatMap((each) => each.clientAddresses))];
    const peerAddresses = [...new Set(found.flatMap((each) => each.peerAddresses))];
    const merged = { id: member.id, name: member.name, clientAddresses, peerAddresses };
    // The addresses of a member that is already down cannot be tested. If this machine can reach the peer ports of most
    // members, assume that the down member's advertised addresses are usable too.
    return clientAddresses.length + peerAddresses.length > 0 || !arePeersVisible ? merged : member;
  });
  return [...members, ...earlier.filter(({ id }) => !members.some((each) => each.id === id))];
}

async function withReachableAddresses(
  { source, probePort }: StandbySyncDependencies,
  member: SourceMember,
): Promise<SourceMember> {
  const [answers, ports] = await Promise.all([
    Promise.all(member.clientAddresses.map((address) => identifyServerAt(source, address, "call"))),
    Promise.all(member.peerAddresses.map(probePort)),
  ]);
  return {
    ...member,
    clientAddresses: member.clientAddresses.filter((_, at) => answers[at]?.memberId === member.id),
    peerAddresses: member.peerAddresses.filter((_, at) => ports[at] === "open"),
  };
}

/**
 * Returns the addresses to probe in order to tell whether the member has stopped. In a one-member cluster, a localhost
 * peer address is omitted: it is often an unused default, and an unrelated process may be listening there.
 */
function addressesToProbe(member: SourceMember, all: readonly SourceMember[]): readonly string[] {
  const peers = member.peerAddresses.filter((address) => all.length > 1 || !isLocalAddress(address));
  return [...new Set([...member.clientAddresses, ...peers])];
}

export const MEMBER_NOT_STOPPED_TEXTS = {
  runs: "still accepts connections",
  draining: "may still serve open streams",
  unseen: "cannot be reached, so it needs --stopped",
  recent: "is down, but may be restarted",
} as const;

/** Why a member does not count as stopped yet, or null if it does. */
export type MemberNotStoppedReason = keyof typeof MEMBER_NOT_STOPPED_TEXTS | null;

export class SourceShutdownCheck {
  /** Prints a message for the operator. */
  printProgress: (line: string) => void = () => {};
  readonly #dependencies: StandbySyncDependencies;
  readonly #membersDeclaredStopped: readonly string[];
  /** The time since which each member has been down, by member id. */
  readonly #downSinceMsByMember = new Map<string, number>();
  /** The ids of the members that were seen running since the operator last confirmed the source's shutdown. */
  readonly #memberIdsSeenRunning = new Set<string>();
  #hasOperatorConfirmedShutdown = false;
  #requiredDowntimeMs = MIN_DOWNTIME_TO_COUNT_AS_STOPPED_MS;

  /** `declaredStopped`: the names or ids of the members that the operator knows to be stopped. */
  constructor(parts: StandbySyncDependencies, declaredStopped: readonly string[]) {
    this.#dependencies = parts;
    this.#membersDeclaredStopped = declaredStopped;
  }

  /** Records the operator's confirmation that the members that are down now will stay down. */
  recordOperatorConfirmation(): void {
    this.#hasOperatorConfirmedShutdown = true;
    this.#memberIdsSeenRunning.clear();
  }

  /**
   * Explains to the operator when each member counts as stopped, in one line per member. Throws RaftKvError if
   * --stopped names an unknown member.
   */
  describeWhenMembersCountAsStopped(members: readonly SourceMember[]): readonly string[] {
    const unknown = this.#membersDeclaredStopped.find(
      (each) => !members.some(({ id, name }) => each === id || each === name),
    );
    if (unknown !== undefined) {
      const names = members.map(({ name }) => name).join(", ");
      throw new RaftKvError(
        "invalidArgument",
        `--stopped: the source has no member "${unknown}", only ${names}`,
      );
    }
    return members.map((member) => {
      if (this.#isDeclaredStopped(member))
        return `Member ${member.name} counts as stopped on your word, unless it accepts connections.`;
      const addresses = addressesToProbe(member, members).join(" and ");
      return addresses === ""
        ? `Member ${member.name} cannot be seen from here. When you have stopped it, repeat the command with --stopped ${member.name}.`
        : `Member ${member.name} counts as stopped when connections to ${addresses} are refused.`;
    });
  }

  notStoppedReasons(members: readonly SourceMember[]): Promise<readonly MemberNotStoppedReason[]> {
    return Promise.all(
      members.map((member) => this.#notStoppedReason(member, addressesToProbe(member, members))),
    );
  }

  #isDeclaredStopped({ id, name }: SourceMember): boolean {
    return this.#membersDeclaredStopped.includes(id) || this.#membersDeclaredStopped.includes(name);
  }

  async #notStoppedReason(
    member: SourceMember,
    addresses: readonly string[],
  ): Promise<MemberNotStoppedReason> {
    const { clock, probePort } = this.#dependencies;
    const ports = await Promise.all(addresses.map((address) => this.#probeMemberPort(member, address)));
    if (ports.includes("open"))
      return this.#recordOpenPortAndClassifyMember(member, ports.includes("refused"));
    // A member whose ports neither accept nor refuse connections counts as down only if --stopped names it.
    if (!areAllPortsClosed(ports) && !this.#isDeclaredStopped(member)) {
      this.#downSinceMsByMember.delete(member.id);
      return "unseen";
    }
    const closedMs = clock.nowMs() - this.#downSinceMsByMember.getOrInsert(member.id, clock.nowMs());
    if (
      !(this.#hasOperatorConfirmedShutdown || this.#isDeclaredStopped(member)) ||
      this.#memberIdsSeenRunning.has(member.id)
    )
      return closedMs < this.#requiredDowntimeMs ? "recent" : null;
    const hasEnded =
      areAllPortsClosed(ports) && areAllPortsClosed(await Promise.all(member.peerAddresses.map(probePort)));
    return hasEnded || closedMs >= SHUTDOWN_DRAIN_MS ? null : "draining";
  }

  #recordOpenPortAndClassifyMember(
    { id, name }: SourceMember,
    isPartlyClosed: boolean,
  ): MemberNotStoppedReason {
    const closedSinceMs = this.#downSinceMsByMember.get(id);
    if (closedSinceMs === undefined && isPartlyClosed) return "draining";
    if (closedSinceMs !== undefined) {
      const downMs = this.#dependencies.clock.nowMs() - closedSinceMs;
      this.#requiredDowntimeMs = Math.max(
        this.#requiredDowntimeMs,
        REQUIRED_TO_OBSERVED_DOWNTIME_RATIO * downMs,
      );
      this.printProgress(
        `Member ${name} has returned after ${Math.ceil(downMs / 1000)} s. Stop whatever restarts it.`,
      );
    }
    this.#downSinceMsByMember.delete(id);
    this.#memberIdsSeenRunning.add(id);
    return "runs";
  }

  /**
   * Probes one port of a member. Resolves to "unknown" if another server answers, because the DNS name may have been
   * moved while the member still runs.
   */
  async #probeMemberPort({ id, clientAddresses }: SourceMember, address: string): Promise<PortState> {
    const port = await this.#dependencies.probePort(address);
    if (port !== "open" || !clientAddresses.includes(address)) return port;
    const answerer = await identifyServerAt(this.#dependencies.source, address, "callWithoutLoginRetry");
    return (answerer?.memberId || id) === id ? "open" : "unknown";
  }
}

function areAllPortsClosed(ports: readonly PortState[]): boolean {
  return ports.length > 0 && ports.every((port) => port === "refused");
}
