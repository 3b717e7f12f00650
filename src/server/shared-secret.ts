/**
 * Gives a new server the cluster's shared secret (auth/cluster-secret.ts). This is for servers on one machine that have
 * separate state directories and no certificates.
 *
 * The secret is never sent over a connection. The new server asks a member only for the path of its secret file, and
 * copies the file locally. While authentication is disabled, any program can ask for the path. But file permissions
 * keep other users' programs from reading the secret.
 */
import { isLocalAddress } from "../base/config/peers.ts";
import { createLogger } from "../base/observability/logger.ts";
import { askIfPeerAuthWouldSucceed, PEER_AUTH_HINT } from "../api/peer/peer-check.ts";
import { makeDirectoryDurably } from "../engine/storage/fs/durable-files.ts";
import type { MemberSetupContext } from "./lifecycle/steps/new-server.ts";

/** `fetchSecret` logs a failure only once, because a joining server retries many times per second. */
let hasWarnedOfFailedSecretFetch = false;

/**
 * Copies the cluster secret from the member at `address`, unless the new server already has it. A failure is only
 * logged, because the secret is not needed until authentication is enabled.
 */
export async function fetchSecret(
  { fs, stateDirectory, id, clusterSecretPath, authenticator, system }: MemberSetupContext,
  address: string,
): Promise<void> {
  if (fs.exists(clusterSecretPath) || !isLocalAddress(address)) return;
  try {
    const member = await askIfPeerAuthWouldSucceed(authenticator, address);
    if (member.secretPath === "") return;
    await makeDirectoryDurably(fs, stateDirectory);
    system.secretFileOperations.copy(member.secretPath, clusterSecretPath);
  } catch (error) {
    const message = `the secret of the cluster was not copied. For authentication, ${PEER_AUTH_HINT}`;
    if (!hasWarnedOfFailedSecretFetch) createLogger("server", String(id)).warn(message, { error });
    hasWarnedOfFailedSecretFetch = true;
  }
}
