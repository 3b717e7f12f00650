/**
 * Copies the cluster's users and roles to a new server, so that it enforces authentication before it has caught up.
 *
 * On a server with neither authentication nor TLS, any program could append forged log entries. If a forged entry had
 * the same index and term as the leader's entry, the leader would never overwrite it.
 */
import { RaftKvError } from "../../../base/errors.ts";
import { authSectionItems, AuthLoader } from "../../../engine/kv/auth/auth-sections.ts";
import type { AuthState } from "../../../engine/kv/auth/auth-state.ts";
import { askIfPeerAuthWouldSucceed, PEER_AUTH_HINT } from "../../../api/peer/peer-check.ts";
import { makeDirectoryDurably } from "../../../engine/storage/fs/durable-files.ts";
import { saveUsers } from "../../../engine/storage/users-file.ts";
import type { MemberSetupContext } from "./new-server.ts";

/** Encodes the users and roles for a CheckPeer response; "" if they restrict nobody. */
export function encodeAuthState(auth: AuthState): string {
  return auth.isEnabled || auth.revocations.length > 0 ? JSON.stringify(authSectionItems(auth)) : "";
}

/** Parses the result of `encodeAuthState`. Throws a RaftKvError that names the sender's `address` if the users are invalid. */
export function decodeAuthState(text: string, address: string): AuthState {
  const loader = new AuthLoader();
  const sections = JSON.parse(text) as ReturnType<typeof authSectionItems>;
  const auth = sections.every(([name, items]) => loader.add(name, items.flat())) ? loader.finish() : null;
  if (auth === null) throw new RaftKvError("failedPrecondition", `${address} has sent invalid users`);
  return auth;
}

/**
 * Fetches the users and roles from the member at `address`, and writes them to this server's users file. Rejects with
 * RaftKvError if the member does not respond or refuses this server, or if the write fails.
 */
export async function copyUsersFromPeer(
  { fs, stateDirectory, id, authenticator }: MemberSetupContext,
  clusterId: string,
  address: string,
): Promise<void> {
  const member = await askIfPeerAuthWouldSucceed(authenticator, address);
  if (member.authEnabled && member.refusesCaller) {
    throw new RaftKvError(
      "failedPrecondition",
      `${address} does not recognise this server: ${PEER_AUTH_HINT}`,
    );
  }
  if (member.users === "") return;
  const auth = decodeAuthState(member.users, address);
  await makeDirectoryDurably(fs, stateDirectory);
  await saveUsers(fs, stateDirectory, { clusterId, serverId: id }, auth);
}
