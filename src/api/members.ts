/**
 * The members as etcd's clients see them: Raft's configuration, with the attributes of kv/cluster-info.ts.
 *
 * With etcd's API a member is added first, and started later:
 *   1. MemberAdd records its peer URLs under an unused id, and adds it as a non-voter.
 *   2. The server joins (server/lifecycle/steps/joining.ts), and publishes its name and client URLs (server/publishing.ts).
 *   3. The leader promotes it when it has caught up, unless it was added as a learner.
 * So a member that never starts does not endanger the quorum.
 */
import { formatAddress, parseUrl, urlOfAddress } from "../base/config/peers.ts";
import type { ClusterInfoChange, MemberAttributes } from "../engine/kv/cluster-info.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";
import type { Node } from "../engine/node/node.ts";
import { findMemberById } from "../engine/raft/configuration.ts";
import type { Member, MemberId } from "../engine/raft/entry.ts";
import type { PeerWithUrls, PeerUrlSelector } from "../net/peer-urls.ts";
import type { MemberAddressBook } from "../net/member-addresses.ts";
import { etcdMemberIdOf, serverIdOfAlarmMember } from "../engine/storage/member-ids.ts";
import type { ServerIdentity } from "../engine/storage/identity.ts";

/** The attributes that a server chooses itself. */
export type PublishedAttributes = Pick<MemberAttributes, "name" | "clientUrls">;

export const UNSTARTED_MEMBER_ATTRIBUTES: PublishedAttributes = { name: "", clientUrls: [] };

/**
 * The settings that determine whether a peer uses TLS. A peer listed in `urls` uses its URL's scheme. `isTls` applies
 * to all other peers.
 */
interface PeerTlsSettings {
  readonly urls: PeerUrlSelector | null;
  readonly isTls: boolean;
}

export class Members {
  readonly clusterIdentity: Pick<ServerIdentity, "clusterId" | "longIds">;
  readonly #node: Node;
  readonly #machine: Pick<StateReader, "clusterInfo">;
  readonly #addresses: MemberAddressBook;
  readonly #peerTlsSettings: PeerTlsSettings;
  readonly #configuredAttributes: Partial<PublishedAttributes>;
  #membershipChangeQueue: Promise<unknown> = Promise.resolve();

  /**
   * `own` holds this member's configured name and client URLs. The name defaults to "server-<id>", and the client URL
   * to the peer URL.
   */
  constructor(
    node: Node,
    machine: Pick<StateReader, "clusterInfo">,
    addresses: MemberAddressBook,
    own: Partial<PublishedAttributes>,
    cluster: Members["clusterIdentity"],
    schemes: PeerTlsSettings = { urls: null, isTls: false },
  ) {
    this.#peerTlsSettings = schemes;
    this.clusterIdentity = cluster;
    this.#node = node;
    this.#machine = machine;
    this.#addresses = addresses;
    this.#configuredAttributes = own;
  }

  /**
   * Returns all members. This member's name and client URLs come from its startup options, so they are correct even
   * before it has published them.
   */
  list(): readonly (Member & MemberAttributes)[] {
    const { id, configuration } = this.#node.status();
    const describe = (member: Member) => ({
      ...member,
      address: this.#addresses.advertisedAddress(member),
      ...this.#replicatedAttributesOf(member),
      ...(member.id === id ? this.#localAttributes(member) : {}),
    });
    return configuration.map(describe);
  }

  /** Returns the "host:port" at which this server calls a member. */
  dialAddressOf(member: Member): string {
    return this.#addresses.addressToDial(member);
  }

  /** Converts a RaftKV server id to the 64-bit member id that etcd's API uses. */
  toEtcdMemberId(id: MemberId): bigint {
    return etcdMemberIdOf(this.clusterIdentity, id);
  }

  /** Converts an etcd member id to the server id of a current or former member. Returns null for an unknown id. */
  fromEtcdMemberId(memberId: bigint): MemberId | null {
    return this.#currentAndFormerMemberIds().find((id) => this.toEtcdMemberId(id) === memberId) ?? null;
  }

  /** Like `fromEtcdMemberId`, but also accepts the small id with which an alarm is stored. */
  fromAlarmMemberId(memberId: bigint): MemberId | null {
    return serverIdOfAlarmMember(this.clusterIdentity, this.#currentAndFormerMemberIds(), memberId);
  }

  /** Returns all members with their peer URLs. */
  listWithPeerUrls(): readonly PeerWithUrls[] {
    return this.list().map(({ id, address, peerUrls }) => ({
      id,
      address,
      urls: peerUrls.flatMap((url) => parseUrl(url) ?? []),
    }));
  }

  /**
   * Returns the members whose peer URLs are not in the replicated state. For these members, this server guesses the
   * scheme (http or https) from its own flags, so the guess can change at a restart.
   */
  membersLackingRecordedPeerUrls(): readonly (Member & MemberAttributes)[] {
    const { members } = this.#machine.clusterInfo;
    return this.#peerTlsSettings.urls === null
      ? []
      : this.list().filter(({ id }) => !members.get(id)?.peerUrls?.length);
  }

  /** Returns the members that were added and have never started. */
  listUnstarted(): readonly Member[] {
    const { members } = this.#machine.clusterInfo;
    return this.#node
      .status()
      .configuration.filter(({ id, voter }) => !voter && members.get(id)?.name === "");
  }

  /**
   * Returns an id that is higher than that of any current member, and of any former member whose attributes are still
   * recorded.
   */
  unusedId(): MemberId {
    return Math.max(...this.#currentAndFormerMemberIds()) + 1;
  }

  /** Runs membership changes one at a time. Otherwise, two concurrently added members could get the same id. */
  runExclusive<T>(change: () => Promise<T>): Promise<T> {
    const result = this.#membershipChangeQueue.then(change);
    this.#membershipChangeQueue = result.catch(() => {});
    return result;
  }

  /**
   * Returns the name and client URLs that this member must send to the leader, or null if there is nothing to send.
   * Sending them also asks for promotion (see `recordAttributesOrPromoteLearner`). So a learner that awaits promotion
   * keeps sending them after they are recorded.
   */
  attributesToPublish(self: Member): PublishedAttributes | null {
    const own = this.#localAttributes(self);
    return this.#matchesRecordedAttributes(self, own) && !this.#awaitsPromotion(self) ? null : own;
  }

  /**
   * Runs at the leader, and takes the first of these steps that is still needed:
   * 1. Record the member's name and client URLs.
   * 2. Promote the member, if it is waiting to become a voter.
   *
   * The member repeats its request until its own state shows that neither step is needed.
   */
  async recordAttributesOrPromoteLearner(id: MemberId, description: PublishedAttributes): Promise<void> {
    const member = findMemberById(this.#node.status().configuration, id);
    if (member === null) return;
    if (!this.#matchesRecordedAttributes(member, description)) {
      const peerUrls = this.membersLackingRecordedPeerUrls().find((each) => each.id === id)?.peerUrls;
      const attributes = peerUrls === undefined ? description : { ...description, peerUrls };
      const change: ClusterInfoChange = { kind: "member", id, attributes };
      await this.#node.execute({ kind: "clusterInfo", change, request: null, routed: null });
    } else if (this.#awaitsPromotion(member)) {
      await this.#node.changeConfiguration({ kind: "promote", id });
    }
  }

  #currentAndFormerMemberIds(): readonly MemberId[] {
    return [
      ...this.#node.status().configuration.map(({ id }) => id),
      ...this.#machine.clusterInfo.members.keys(),
    ];
  }

  #replicatedAttributesOf(member: Member): MemberAttributes {
    const {
      peerUrls = [],
      isLearner = true,
      ...published
    } = this.#machine.clusterInfo.members.get(member.id) ?? {};
    // The recorded URLs may not match the member's address. The address and the URLs are changed by two separate log
    // entries, and the leader may have failed after the first.
    const areCurrent = peerAddressOf(peerUrls) === this.#addresses.advertisedAddress(member);
    return {
      ...(this.#configuredAttributes.name === undefined
        ? this.#defaultAttributes(member)
        : UNSTARTED_MEMBER_ATTRIBUTES),
      ...published,
      peerUrls: areCurrent ? peerUrls : [this.#advertisedUrlOf(member)],
      isLearner: isLearner && !member.voter,
    };
  }

  #matchesRecordedAttributes(member: Member, { name, clientUrls }: PublishedAttributes): boolean {
    const recorded = this.#replicatedAttributesOf(member);
    return recorded.name === name && recorded.clientUrls.join() === clientUrls.join();
  }

  #awaitsPromotion(member: Member): boolean {
    return !member.voter && !this.#replicatedAttributesOf(member).isLearner;
  }

  #localAttributes(self: Member): PublishedAttributes {
    return { ...this.#defaultAttributes(self), ...this.#configuredAttributes };
  }

  #defaultAttributes(member: Member): PublishedAttributes {
    return { name: `server-${member.id}`, clientUrls: [this.#advertisedUrlOf(member)] };
  }

  #advertisedUrlOf(member: Member): string {
    const address = this.#addresses.advertisedAddress(member);
    const isTls = this.#peerTlsSettings.urls?.usesTls(address) ?? this.#peerTlsSettings.isTls;
    return urlOfAddress(address, isTls);
  }
}

/** Returns the "host:port" of a member's first peer URL, which other members dial. Returns null if any of the URLs is invalid. */
export function peerAddressOf(peerUrls: readonly string[]): string | null {
  const [first = null, ...others] = peerUrls.map(parseUrl);
  return first === null || others.includes(null) ? null : formatAddress(first);
}

/**
 * Returns whether a member's name and client URLs are valid. They must be Latin-1, because the log stores one byte per
 * character.
 */
export function hasValidNameAndUrls({ name, clientUrls }: PublishedAttributes): boolean {
  return /^[ -\xff]{1,1000}$/.test(name) && clientUrls.every(isClientUrl);
}

function isClientUrl(url: string): boolean {
  return parseUrl(url) !== null || /^unixs?:\/\/[ -\xff]{1,1000}$/.test(url);
}
