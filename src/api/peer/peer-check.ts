/** Asks a peer whether it recognises this server, and tells it which cluster it belongs to. */
import { RaftKvError } from "../../base/errors.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { Authenticator } from "../../auth/identity.ts";
import type { PeerCheck } from "../../net/wire/wire.ts";
import type { MemberAddressBook } from "../../net/member-addresses.ts";
import { callMemberOnce } from "../../net/probe.ts";
import type { Member } from "../../engine/raft/entry.ts";

const ANSWER_TIMEOUT_MS = 3000;

export const PEER_AUTH_HINT =
  'give all servers certificates or the same secret (--secret, or --secret-file with the flags of etcd). On one machine, the same file "secret" in their state directories is enough';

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
