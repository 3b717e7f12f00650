/**
 * Checks that the address which the cluster lists for this member leads to this process. If two processes run as the
 * same member, the one at the listed address continues, and the other stops (rule P19).
 */
import { tellProcessItBelongsToCluster } from "../../api/peer/peer-check.ts";
import type { Authenticator } from "../../auth/identity.ts";
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { Logger } from "../../base/observability/logger.ts";
import { splitAddress } from "../../net/grpc/client/client-socket.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import { pause, type Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import { askStatus, callMemberOnce } from "../../net/probe.ts";
import type { ServerStatus } from "../../net/wire/wire.ts";

const ADDRESS_CHECK_INTERVAL_MS = 500;
const RPC_TIMEOUT_MS = 1000;

/** The fatal error of a process that finds another process already running as the same member. */
export class DuplicateMemberError extends RaftKvError {
  constructor(id: MemberId, address: string) {
    super(
      "failedPrecondition",
      `this process is a duplicate of server ${id}: it is already running at ${address}, its listed address`,
    );
  }
}

interface AddressCheckContext {
  readonly clock: Clock;
  readonly node: Pick<Node, "status">;
  readonly addresses: MemberAddressBook;
  readonly authenticator: Authenticator;
  readonly clusterId: string;
  readonly processId: string;
  readonly log: Logger;
}

/** Resolves when `stop` is aborted. Rejects with RaftKvError if this process is a duplicate, or runs at the IP address of another member. */
export async function watchOwnAddress(member: AddressCheckContext, stop: AbortSignal): Promise<void> {
  const { clock, node, addresses, authenticator, clusterId, processId } = member;
  /**
   * The address at which this process has answered its own status request. That address is not checked again, because
   * no other process can listen there.
   */
  let confirmed: string | null = null;
  let warnedOf: MemberId | null = null;
  for (
    ;
    !stop.aborted;
    await pause(clock, confirmed === null ? ADDRESS_CHECK_INTERVAL_MS : 10 * ADDRESS_CHECK_INTERVAL_MS)
  ) {
    const { id, configuration, leaderId } = node.status();
    const self = findMemberById(configuration, id);
    // Skip a cluster of one. There, a second process with this member's id would disturb no other member.
    if (self === null || configuration.length === 1 || addresses.addressToDial(self) === confirmed) continue;
    const address = addresses.addressToDial(self);
    const answer = await anyStatusAt(member, self);
    const found = answer?.clusterId === clusterId ? answer : null;
    confirmed = found?.processId === processId ? address : null;
    if (confirmed !== null || stop.aborted) continue;
    if (found?.id === id) {
      await callMemberOnce(
        authenticator.privilegedDialer,
        address,
        "Claim",
        { clusterId, id },
        RPC_TIMEOUT_MS,
      ).catch(nullIfRaftKvError);
      throw new DuplicateMemberError(id, address);
    }
    // The peers have found this member elsewhere, so they no longer call the cluster that has appeared at its address.
    if (found === null && answer?.clusterId && leaderId !== null)
      await tellProcessItBelongsToCluster(member, clusterId, configuration, self);
    const owner = await ownerOfAddress(
      member,
      self,
      configuration.filter((each) => each !== self),
    );
    if (owner !== null && owner.id !== warnedOf) reportSwappedAddresses(member, self, owner);
    warnedOf = owner?.id ?? warnedOf;
  }
}

/** Calls the address of each member in `others`. If this process itself answers, resolves to that member; else to null. */
async function ownerOfAddress(
  member: AddressCheckContext,
  self: Member,
  others: readonly Member[],
): Promise<Member | null> {
  const { addresses, processId } = member;
  const statuses = await Promise.all(others.map((other) => statusAt(member, other)));
  const owner = others.find((_, at) => statuses[at]?.processId === processId);
  if (owner === undefined) return null;
  const address = addresses.advertisedAddress(owner);
  // The local configuration says that the address belongs to `owner`, but it may be outdated. The cluster may have
  // reassigned the address to this member while this member was down.
  const isGiven = statuses.some(
    (status) => findMemberById(status?.members ?? [], self.id)?.address === address,
  );
  return isGiven ? null : owner;
}

/**
 * Reports that this process has the files of `self`, but runs at the address of `owner`. Throws if both are listed by
 * IP address. If either has a host name, only warns, because the cause may be stale DNS.
 */
function reportSwappedAddresses(
  { addresses, authenticator, log }: AddressCheckContext,
  self: Member,
  owner: Member,
): void {
  const found =
    `this process has the files of server ${self.id}, but runs at ${addresses.advertisedAddress(owner)}, the address of server ${owner.id}. ` +
    `The cluster lists server ${self.id} at ${addresses.advertisedAddress(self)}`;
  const advice = "check whether their data directories or their addresses are swapped";
  const { resolver } = authenticator.dialer.network;
  if ([self, owner].every((each) => resolver.needsNoLookup(splitAddress(addresses.addressToDial(each)).host)))
    throw new RaftKvError("failedPrecondition", `${found}: ${advice}`);
  log.warn(`${found}. DNS may be out of date. If it is not, ${advice}`);
}

/**
 * Resolves to the status of the server at `member`'s address, or to null if it does not respond or belongs to another
 * cluster.
 */
async function statusAt(context: AddressCheckContext, member: Member): Promise<ServerStatus | null> {
  const status = await anyStatusAt(context, member);
  return status?.clusterId === context.clusterId ? status : null;
}

/** Resolves to the status of whichever server answers at the member's address, also of another cluster. */
async function anyStatusAt(
  { addresses, authenticator }: AddressCheckContext,
  member: Member,
): Promise<ServerStatus | null> {
  const status = await askStatus(authenticator.dialer, addresses.addressToDial(member), RPC_TIMEOUT_MS);
  return status instanceof RaftKvError ? null : status;
}
