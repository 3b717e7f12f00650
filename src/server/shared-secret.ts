/**
 * How servers with separate state directories and without certificates get the same secret (auth/cluster-secret.ts).
 *
 * A new server learns where a member keeps its secret, and copies that file. So the operating system decides who gets the secret,
 * and a program of another user cannot fetch it while authentication is still disabled.
 */
import { isLocalAddress } from "../base/config/peers.ts";
import { createLogger } from "../base/observability/logger.ts";
import { checkPeer, PEER_AUTH_HINT } from "../api/peer/peer-check.ts";
import { makeDirectoryDurably } from "../engine/storage/fs/durable-files.ts";
import type { NewServer } from "./lifecycle/steps/new-server.ts";

/** The warning is logged only once, because a joining server retries many times per second. */
let hasWarned = false;

/** Copies the secret of the member at `address`, unless the new server has one. A failure is logged: it matters only with authentication. */
export async function fetchSecret(
  { fs, stateDirectory, id, secretPath, authenticator, system }: NewServer,
  address: string,
): Promise<void> {
  if (fs.exists(secretPath) || !isLocalAddress(address)) return;
  try {
    const member = await checkPeer(authenticator, address);
    if (member.secretPath === "") return;
    await makeDirectoryDurably(fs, stateDirectory);
    system.secretFile.copy(member.secretPath, secretPath);
  } catch (error) {
    const message = `the secret of the cluster was not copied. For authentication, ${PEER_AUTH_HINT}`;
    if (!hasWarned) createLogger("server", String(id)).warn(message, { error });
    hasWarned = true;
  }
}
