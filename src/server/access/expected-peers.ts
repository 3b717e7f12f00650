/**
 * The members that this one expects calls from: those in its flags and in its member list, and those in the member lists
 * of these members. A certificate that names one of their hosts is a member's.
 *
 * The other members' lists are for a server that is joining, and for a follower that has missed the addition of its
 * leader. They give a stranger nothing, because a member that could forge its list could also forge the log.
 */
import { splitAddress } from "../../net/grpc/client/client-socket.ts";
import { findMemberById, MAX_MEMBERS, type Configuration } from "../../engine/raft/configuration.ts";
import type { Clock } from "../../base/clock.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import { fetchServerStatuses } from "../../net/probe.ts";
import type { StartupIntent } from "../lifecycle/model/intent.ts";
import { peersInOrdinalRange } from "../lifecycle/model/platform.ts";

const STATUS_TIMEOUT_MS = 2000;
/** However many calls are refused, the members are asked at most this often. */
const MIN_ASKING_INTERVAL_MS = 500;

const NO_MEMBERS: Configuration = [];

interface Options {
  readonly id: MemberId;
  readonly intent: StartupIntent;
  readonly dialer: Dialer;
  readonly system: { readonly clock: Clock };
  readonly peerAddressesFromFlags: readonly string[];
}

export class ExpectedPeers {
  /** Returns this member's own member list. Each stage that has a list sets it. */
  listed: () => Configuration = () => NO_MEMBERS;
  readonly #options: Options;
  readonly #addresses: MemberAddressBook;
  /** The members that other members have reported, and this member's own list at that time. */
  #reported = { members: NO_MEMBERS, beside: NO_MEMBERS };
  #cachedHosts: { readonly hosts: readonly string[]; readonly beside: Configuration } | null = null;
  #nextAskingAtMs = -Infinity;

  constructor(options: Options, addresses: MemberAddressBook) {
    this.#options = options;
    this.#addresses = addresses;
  }

  /** The hosts of all expected members. The result is the same array as long as nothing changes. */
  get hosts(): readonly string[] {
    const beside = this.listed();
    if (this.#cachedHosts?.beside !== beside) {
      const { intent, dialer, peerAddressesFromFlags } = this.#options;
      const addresses = [
        ...peerAddressesFromFlags,
        ...addressesOfIntent(intent),
        ...this.#members.map((member) => this.#addresses.advertisedAddress(member)),
      ];
      const hosts = [
        ...addresses.map((address) => splitAddress(address).host),
        ...(dialer.urls?.hosts() ?? []),
      ];
      this.#cachedHosts = { hosts: [...new Set(hosts)], beside };
    }
    return this.#cachedHosts.hosts;
  }

  /**
   * The hosts in member lists. The flags may still name a member that has moved or was removed, so they count only while
   * this member has no list.
   */
  get listedHosts(): readonly string[] {
    const listed = this.listed();
    if (listed.length === 0) return this.hosts;
    const members = [...listed, ...(this.#reported.beside === listed ? this.#reported.members : [])];
    const urls = this.#options.dialer.urls?.members().flatMap((member) => member.urls) ?? [];
    return [...members.map((member) => splitAddress(this.#addresses.advertisedAddress(member))), ...urls].map(
      ({ host }) => host,
    );
  }

  /** The address at which the other members call this one, if a member list has it. */
  get ownAddresses(): readonly string[] {
    const own = findMemberById(this.#members, this.#options.id);
    return own === null ? [] : [this.#addresses.advertisedAddress(own)];
  }

  /** Returns the address of the member that this one reaches at `dialed`. They differ only with --via. */
  addressBehind(dialed: string): string {
    const id = this.#addresses.memberReachedVia(dialed);
    const member = id === null ? null : findMemberById(this.#members, id);
    return member === null ? dialed : this.#addresses.advertisedAddress(member);
  }

  /** Asks the known members for their member lists. A member that was refused meanwhile repeats its call. */
  async askOtherMembers(): Promise<void> {
    const { id, dialer, system, peerAddressesFromFlags } = this.#options;
    if (system.clock.nowMs() < this.#nextAskingAtMs) return;
    this.#nextAskingAtMs = Infinity;
    const beside = this.listed();
    const others = beside.filter((each) => each.id !== id).map((each) => this.#addresses.addressToDial(each));
    const contacts = new Set([...others, ...peerAddressesFromFlags]);
    const statuses = await fetchServerStatuses(dialer, [...contacts], STATUS_TIMEOUT_MS);
    this.#reported = { members: statuses.flatMap(({ members }) => members.slice(0, MAX_MEMBERS)), beside };
    this.#cachedHosts = null;
    this.#nextAskingAtMs = system.clock.nowMs() + MIN_ASKING_INTERVAL_MS;
  }

  /** The most reliable source comes first. A report ends with a change of the own list, which may have removed a member. */
  get #members(): readonly Member[] {
    const listed = this.listed();
    const { members, beside } = this.#reported;
    return [...listed, ...membersOfIntent(this.#options.intent), ...(beside === listed ? members : [])];
  }
}

function membersOfIntent(intent: StartupIntent): Configuration {
  const creation = intent.kind === "manual" ? intent.howToCreateFiles : null;
  return creation !== null && "members" in creation ? creation.members : [];
}

/** With a pattern such as kv-{n}, a member that joins by itself is expected before any list has it. */
function addressesOfIntent(intent: StartupIntent): readonly string[] {
  if (intent.kind === "manual") return [];
  const own = intent.peers.ordinalOf(intent.self.address) ?? 0;
  const near = [own - MAX_MEMBERS, own].flatMap((first) =>
    peersInOrdinalRange(intent.peers, Math.max(0, first), own + MAX_MEMBERS),
  );
  return [intent.self, ...near].map(({ address }) => address);
}
