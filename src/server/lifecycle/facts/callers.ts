/**
 * Tracks the calls that this process receives from existing clusters (rule P19).
 *
 * A member's flags may name none of its current peers, so the cluster has to find the member. The cluster calls the
 * member's address, and may reach a server that is empty or belongs to another cluster. It then sends that server a
 * membership notice: the Claim RPC, which means "this address is one of my members".
 */
import type { ClaimArgs } from "../../../../proto/raft.ts";
import type { Handlers } from "../../../api/rpc-server.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { throttledConnectionLogger } from "../../../base/observability/connection-log.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import type { Addresses } from "../../../net/member-addresses.ts";
import type { Clock } from "../../../base/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import { memberOf } from "../../../engine/raft/configuration.ts";
import type { ServerIdentity } from "../../../engine/storage/identity.ts";
import type { Resolver } from "../../../net/dialing/resolver.ts";
import { splitAddress } from "../../../net/grpc/client/client-socket.ts";
import type { Recipient } from "../../../net/wire/wire.ts";
import type { Incidents } from "../../recording/incidents.ts";
import type { Intent } from "../model/intent.ts";

/**
 * How long to wait for a membership notice (Claim RPC) after an unknown cluster has sent a Raft message. A leader sends
 * the notice every five seconds, but releases before 0.4 never send it.
 */
const MEMBERSHIP_NOTICE_TIMEOUT_MS = 12_000;

export class IncomingClusterCalls {
  /**
   * Counts the calls that may change how this member starts: accepted Claim RPCs, and Raft messages from any cluster
   * other than the last one that sent a Claim.
   */
  relevantCallCount = 0;
  readonly #clock: Clock;
  readonly #resolver: Resolver;
  #lastRaftMessage: { readonly clusterId: string; readonly atMs: number } | null = null;
  #membershipNotice: ClaimArgs | null = null;
  /** The id of the last cluster that has sent a Claim RPC, to say that it lists this address as a member. */
  #lastNoticeClusterId: string | null = null;

  constructor(clock: Clock, resolver: Resolver) {
    this.#clock = clock;
    this.#resolver = resolver;
  }

  /** The id of the last cluster that has sent a Raft message here; null if none has. */
  get lastRaftSenderClusterId(): string | null {
    return this.#lastRaftMessage?.clusterId ?? null;
  }

  /**
   * Returns the id of a cluster that has sent Raft messages here but no member list (Claim RPC) yet, or null. This
   * server may belong to that cluster, so it must not bootstrap a new one.
   *
   * The messages may have been misdirected by stale DNS, so they normally count only for MEMBERSHIP_NOTICE_TIMEOUT_MS.
   * They count indefinitely if this server is about to restore a backup as a one-member cluster. The restored cluster
   * would keep serving even if the existing cluster called again.
   */
  clusterBlockingBootstrap(intent: Intent): string | null {
    const call = this.#lastRaftMessage;
    if (call === null || call.clusterId === this.#lastNoticeClusterId) return null;
    const creation = intent.kind === "manual" ? intent.creationMethod : null;
    const restoresAlone =
      creation?.kind === "bootstrap" && creation.members.length === 1 && creation.origin?.backupPath;
    return restoresAlone || this.#clock.nowMs() < call.atMs + MEMBERSHIP_NOTICE_TIMEOUT_MS
      ? call.clusterId
      : null;
  }

  /** Returns and clears the last Claim request, in which a cluster says that it lists this address as a member. */
  takeMembershipNotice(): ClaimArgs | null {
    const claim = this.#membershipNotice;
    this.#membershipNotice = null;
    return claim;
  }

  /**
   * Records that a cluster lists this server as a member. Returns false if the request names another host, as when
   * stale DNS points to a reused IP address.
   */
  acceptMembershipNotice(claim: ClaimArgs, ownAddresses: readonly string[]): boolean {
    const claimed = memberOf(claim.members, claim.id);
    if (claimed === null || claim.members.length < 2)
      throw invalidArgumentError("a claim lists the claimed member and its sender");
    this.#lastNoticeClusterId = claim.clusterId;
    const { host } = splitAddress(claimed.address);
    const isOwn =
      ownAddresses.length === 0 || ownAddresses.some((address) => splitAddress(address).host === host);
    if (!isOwn && !this.#resolver.isAddress(host)) return false;
    this.#membershipNotice = claim;
    this.relevantCallCount += 1;
    return true;
  }

  /** Returns the RPC handlers of a member that is not serving yet. They only record which cluster has contacted it. */
  handlers(
    ownAddresses: readonly string[],
  ): Pick<Handlers<"KeyValueStore">, "AppendEntries" | "RequestVote" | "Claim"> {
    const called = async ({ clusterId }: Recipient): Promise<never> => {
      if (clusterId !== "" && clusterId !== this.#lastNoticeClusterId) {
        this.#lastRaftMessage = { clusterId, atMs: this.#clock.nowMs() };
        this.relevantCallCount += 1;
      }
      throw new RaftKvError("unavailable", "the server is being created");
    };
    const Claim = async (claim: ClaimArgs): Promise<Record<string, never>> => {
      this.acceptMembershipNotice(claim, ownAddresses);
      return {};
    };
    return { AppendEntries: called, RequestVote: called, Claim };
  }
}

interface MembershipNoticeDependencies {
  readonly addresses: Addresses;
  readonly incomingClusterCalls: IncomingClusterCalls;
  readonly log: Logger;
  readonly incidents: Pick<Incidents, "recordAddressConflict">;
}

/**
 * Returns a running member's handler for the Claim RPC, by which a cluster says that it lists this address as a member.
 * `sender` is the caller's address.
 */
export function membershipNoticeHandler(
  { addresses, incomingClusterCalls, log, incidents }: MembershipNoticeDependencies,
  identity: ServerIdentity,
  node: Pick<Node, "status">,
): (claim: ClaimArgs, sender: string) => Promise<void> {
  const report = throttledConnectionLogger(
    log,
    "another cluster lists a member at this address: check the data directory and its mount, and DNS",
  );
  return async (claim, sender) => {
    const { clusterId, id, members } = claim;
    if (clusterId === identity.clusterId && members.length === 0)
      log.error("a duplicate of this member was running at another address, and stops", { sender });
    if (clusterId === identity.clusterId || identity.formerClusters?.includes(clusterId) === true) return;
    report(sender, `server ${id} of cluster ${clusterId}`);
    const self = memberOf(node.status().configuration, identity.serverId);
    if (
      incomingClusterCalls.acceptMembershipNotice(
        claim,
        self === null ? [] : [addresses.advertisedAddress(self)],
      )
    )
      incidents.recordAddressConflict(claim);
  };
}
