/**
 * Checks that members without certificates can authenticate each other, so that enabling authentication does not split
 * the cluster.
 */
import { RaftKvError } from "../../base/errors.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { Authenticator } from "../../auth/identity.ts";
import type { PeerCheck } from "../../net/wire/wire.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import { callMemberOnce } from "../../net/probe.ts";
import type { Member } from "../../engine/raft/entry.ts";

const ANSWER_TIMEOUT_MS = 3000;

export const PEER_AUTH_HINT =
  'use certificates between the servers, or run all on localhost, without --via, and with the same file "secret" in their state directories';

/**
 * Rejects with GrpcError if one of the `members` would refuse this server's calls once authentication is enabled. With
 * `mustRespond`, also rejects if a voter is unreachable, because that voter may lack the shared secret.
 */
export async function requirePeersCanAuthenticate(
  authenticator: Authenticator,
  members: Configuration,
  addresses: MemberAddressBook,
  mustRespond: boolean,
): Promise<void> {
  await Promise.all(
    members.map(async (member) => {
      const address = addresses.addressToDial(member);
      const refusal = (why: string): GrpcError => {
        const message = `authentication could split the cluster: the server at ${address} ${why}`;
        return new GrpcError(STATUS.failedPrecondition, message);
      };
      const check = await askIfPeerAuthWouldSucceed(authenticator, address).catch((error: unknown) => {
        if (!(error instanceof RaftKvError)) throw error;
        if (mustRespond && member.voter) throw refusal("does not respond: start or remove it");
        return null;
      });
      if (check?.refusesCaller) throw refusal(`cannot recognise the others: ${PEER_AUTH_HINT}`);
    }),
  );
}

/**
 * Sends the Claim RPC, which tells the process at a member's address that it belongs to this cluster
 * (server/lifecycle/facts/callers.ts). Resolves to whether the process responded.
 */
export async function tellProcessItBelongsToCluster(
  {
    authenticator,
    addresses,
  }: { readonly authenticator: Authenticator; readonly addresses: MemberAddressBook },
  clusterId: string,
  configuration: Configuration,
  member: Member,
): Promise<boolean> {
  const members = Array.from(configuration, (each) => ({
    ...each,
    address: addresses.advertisedAddress(each),
  }));
  try {
    await callMemberOnce(
      authenticator.privilegedDialer,
      addresses.addressToDial(member),
      "Claim",
      { clusterId, id: member.id, members },
      ANSWER_TIMEOUT_MS,
    );
    return true;
  } catch (error) {
    if (error instanceof RaftKvError) return error.code === "permissionDenied";
    throw error;
  }
}

/**
 * Asks the server at `address`: if the cluster enabled authentication, would you still accept this server as a peer?
 * Rejects with RaftKvError if there is no response.
 */
export async function askIfPeerAuthWouldSucceed(
  authenticator: Authenticator,
  address: string,
): Promise<PeerCheck> {
  return callMemberOnce(authenticator.privilegedDialer, address, "CheckPeer", {}, ANSWER_TIMEOUT_MS);
}
