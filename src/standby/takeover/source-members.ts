/**
 * Finds out whether the members of a source are stopped (Y5). A port that refuses connections proves that only if connections from here get
 * to the member: it may advertise localhost, or be behind a firewall. So the ports are tried while the source still runs.
 */
import { formatAddress, isLocalAddress, parseUrl } from "../../base/config/peers.ts";
import { nullIfExpected, RaftKvError } from "../../base/errors.ts";
import type { SourceMember } from "../../net/wire/wire.ts";
import { RPCS } from "../../sdk/rpcs.ts";
import { STATUS_CALL } from "../calls.ts";
import { isPassing, Link } from "../link.ts";
import type { FollowParts } from "../parts.ts";

/** etcd closes its client ports first, renews leases on open streams for about 7 s, and closes its peer port last. */
const DRAINING_MS = 15_000;
const ANSWER_MS = 1000;

/** Resolves to the members with all addresses that they advertise, except those that several have. */
export async function advertisedMembers(source: Link): Promise<readonly SourceMember[]> {
  const { members } = await source.call(RPCS.members, {});
  const all = members.flatMap(({ clientURLs, peerURLs }) => addressesOf([...clientURLs, ...peerURLs]));
  const isUnique = (address: string): boolean => all.indexOf(address) === all.lastIndexOf(address);
  return members.map(({ ID, name, clientURLs, peerURLs }) => ({
    id: ID.toString(16),
    name: name || ID.toString(16),
    clientAddresses: addressesOf(clientURLs).filter(isUnique),
    peerAddresses: addressesOf(peerURLs).filter(isUnique),
  }));
}

/** Resolves to the client addresses of the members, without those that would mean this machine instead of theirs. */
export async function advertisedAddresses(source: Link): Promise<readonly string[]> {
  const all = (await advertisedMembers(source)).flatMap(({ clientAddresses }) => clientAddresses);
  return all.filter((address) => isLocalAddress(source.address) || !isLocalAddress(address));
}

function addressesOf(urls: readonly string[]): readonly string[] {
  return [...new Set(urls.flatMap((url) => parseUrl(url) ?? []).map(formatAddress))];
}

/** Resolves to the members with the addresses that will show their end. What `earlier` has seen still counts. */
export async function survey(
  parts: FollowParts,
  source: Link,
  earlier: readonly SourceMember[],
): Promise<readonly SourceMember[]> {
  const advertised = await advertisedMembers(source);
  const seen = await Promise.all(advertised.map((member) => seenOf(parts, member)));
  const arePeersVisible =
    2 * seen.filter(({ peerAddresses }) => peerAddresses.length > 0).length > seen.length;
  const members = advertised.map((member, at) => {
    const found = [seen[at], earlier.find(({ id }) => id === member.id)].flatMap((each) => each ?? []);
    const clientAddresses = [...new Set(found.flatMap((each) => each.clientAddresses))];
    const peerAddresses = [...new Set(found.flatMap((each) => each.peerAddresses))];
    const merged = { id: member.id, name: member.name, clientAddresses, peerAddresses };
    // A member that is down already is taken to be as visible as the majority.
    return isObservable(merged) || !arePeersVisible ? merged : member;
  });
  return [...members, ...earlier.filter(({ id }) => !members.some((each) => each.id === id))];
}

async function seenOf(parts: FollowParts, member: SourceMember): Promise<SourceMember> {
  const [answers, ports] = await Promise.all([
    Promise.all(member.clientAddresses.map((address) => memberAt(parts, address))),
    Promise.all(member.peerAddresses.map(parts.probePort)),
  ]);
  return {
    ...member,
    clientAddresses: member.clientAddresses.filter((_, at) => answers[at] === member.id),
    peerAddresses: member.peerAddresses.filter((_, at) => ports[at] === "open"),
  };
}

/** Resolves to the id of the member that answers at an address; null if none does. */
async function memberAt({ source }: FollowParts, address: string): Promise<string | null> {
  using link = new Link(source, address);
  const status = await link.call(STATUS_CALL, {}, ANSWER_MS).catch(nullIfExpected);
  return status?.header?.member_id.toString(16) ?? null;
}

/** Resolves to those addresses at which a server answers, if only with an error of its own. `except`: the id of another cluster. */
export async function answering(
  { source }: FollowParts,
  addresses: readonly string[],
  except: string,
): Promise<readonly string[]> {
  const answers = addresses.map(async (address) => {
    using link = new Link(source, address);
    const isAnswered = await link.callOnce(STATUS_CALL, {}, ANSWER_MS).then(
      () => link.clusterId !== except,
      (error: unknown) => !isPassing(error),
    );
    return isAnswered ? [address] : [];
  });
  return (await Promise.all(answers)).flat();
}

/** Resolves to those addresses of members at which a process ends a connection at once, as one does that lacks a certificate. */
export async function rejecting(
  parts: FollowParts,
  addresses: readonly string[],
): Promise<readonly string[]> {
  const { source, clock, probePort } = parts;
  const rejections = addresses.map(async (address) => {
    using link = new Link(source, address);
    const endMs = clock.nowMs() + 0.9 * ANSWER_MS;
    const hasFailed = (await link.callOnce(STATUS_CALL, {}, ANSWER_MS).catch(nullIfExpected)) === null;
    return hasFailed && clock.nowMs() < endMs && (await probePort(address)) === "open" ? [address] : [];
  });
  return (await Promise.all(rejections)).flat();
}

export function isObservable({ clientAddresses, peerAddresses }: SourceMember): boolean {
  return clientAddresses.length + peerAddresses.length > 0;
}

type Doubt =
  "still accepts connections" | "may still serve open streams" | "cannot be reached, so it needs --stopped";

export class StopCheck {
  readonly #parts: FollowParts;
  readonly #vouched: readonly string[];
  /** By member id. */
  readonly #closedSinceMs = new Map<string, number>();

  /** `vouched`: the names or ids of the members that the operator knows to be stopped. */
  constructor(parts: FollowParts, vouched: readonly string[]) {
    this.#parts = parts;
    this.#vouched = vouched;
  }

  /** Throws RaftKvError if a vouched name is not among the members. */
  checkNames(members: readonly SourceMember[]): void {
    const unknown = this.#vouched.find(
      (each) => !members.some(({ id, name }) => each === id || each === name),
    );
    if (unknown === undefined) return;
    const names = members.map(({ name }) => name).join(", ");
    throw new RaftKvError(
      "invalidArgument",
      `--stopped: the source has no member "${unknown}", only ${names}`,
    );
  }

  /** Resolves to a text for each member that is not known to be stopped. */
  async doubts(members: readonly SourceMember[]): Promise<readonly string[]> {
    const doubts = await Promise.all(members.map((member) => this.#doubtOf(member)));
    return members.flatMap(({ name }, at) => (doubts[at] === null ? [] : `${name} ${doubts[at]}`));
  }

  async countRunning(members: readonly SourceMember[]): Promise<number> {
    const doubts = await Promise.all(members.map((member) => this.#doubtOf(member)));
    return doubts.filter((doubt) => doubt === "still accepts connections").length;
  }

  isVouchedFor({ id, name }: SourceMember): boolean {
    return this.#vouched.includes(id) || this.#vouched.includes(name);
  }

  async #doubtOf(member: SourceMember): Promise<Doubt | null> {
    const { clock, probePort } = this.#parts;
    const { id, clientAddresses, peerAddresses } = member;
    const ports = await Promise.all([...new Set([...clientAddresses, ...peerAddresses])].map(probePort));
    const isRefused = ports.length > 0 && ports.every((port) => port === "refused");
    // The operator's word counts only where nothing can be seen.
    if (ports.includes("open") || !(isRefused || this.isVouchedFor(member))) {
      this.#closedSinceMs.delete(id);
      return ports.includes("open")
        ? "still accepts connections"
        : "cannot be reached, so it needs --stopped";
    }
    const closedMs = clock.nowMs() - this.#closedSinceMs.getOrInsert(id, clock.nowMs());
    return (isRefused && peerAddresses.length > 0) || closedMs >= DRAINING_MS
      ? null
      : "may still serve open streams";
  }
}
