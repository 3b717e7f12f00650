/** Applies the cluster's revocations at a member's ports, from its first listen (rule B16). */
import type { X509Certificate } from "node:crypto";
import type { MemberCertificates } from "../api/native/certificate-service.ts";
import { isPeerCertificate } from "../auth/identity.ts";
import type { LatestAuthStateTracker } from "../auth/known-users.ts";
import { RevocationIndex } from "../auth/revocation-index.ts";
import type { Authorizer } from "../auth/rights.ts";
import { nullIfRaftKvError } from "../base/errors.ts";
import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import type { Revocation } from "../engine/kv/auth/revocations.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { loadLatestUsers } from "../engine/storage/users-file.ts";
import { certifiedConnectionsOf } from "../net/grpc/tls/certified-connections.ts";
import type { ServerTls } from "../net/grpc/tls/tls-port.ts";
import type { ServerOptions } from "./options.ts";

type PortOptions = Pick<
  ServerOptions,
  "peerListenOptions" | "clientPorts" | "ownCertificate" | "dialer" | "stateDirectory"
>;

/**
 * Applies the revocations in the users files. Call it before a port opens. A damaged file is skipped: the member serves
 * no keys until it has its users from elsewhere (lifecycle/steps/saved-users.ts).
 */
export async function applySavedRevocations(options: PortOptions, fs: FileSystem): Promise<void> {
  if (tlsOfPorts(options).length === 0) return;
  const saved = await loadLatestUsers(fs, options.stateDirectory).catch(nullIfRaftKvError);
  applyRevocations(options, saved?.revocations ?? []);
}

/** Applies the newest revocations that the member knows, and every later change before a call or a watch sees it. */
export function followRevocations(
  options: PortOptions,
  users: LatestAuthStateTracker,
  authorizer: Pick<Authorizer, "onPermissionsChanged">,
): void {
  let applied: readonly Revocation[] | null = null;
  const apply = (): void => {
    const { revocations } = newestAuthState(users);
    if (revocations !== applied) applyRevocations(options, revocations);
    applied = revocations;
  };
  authorizer.onPermissionsChanged(apply);
  apply();
}

export function memberCertificates(options: PortOptions, users: LatestAuthStateTracker): MemberCertificates {
  return {
    newestAuthState: () => newestAuthState(users),
    own: () =>
      [...tlsOfPorts(options), options.dialer.tls].flatMap((tls) => tls?.credentials.certificate ?? []),
    isMemberAtEveryPort: (certificate) =>
      options.clientPorts.every(({ serves }) => serves === "metrics") &&
      options.peerListenOptions.tls !== null &&
      isMemberCertificate(options, certificate),
  };
}

/** `users.auth` may be a stand-in that denies every login, and has no revocations. */
function newestAuthState({ auth, newestLocalAuthState }: LatestAuthStateTracker): AuthState {
  return auth.revision > newestLocalAuthState.revision ? auth : newestLocalAuthState;
}

function applyRevocations(options: PortOptions, table: readonly Revocation[]): void {
  const index = RevocationIndex.of(table);
  const peerPorts = tlsOfPeerPorts(options);
  for (const tls of tlsOfPorts(options)) {
    certifiedConnectionsOf(tls).setPolicy({
      isMember: (certificate) => peerPorts.includes(tls) && isMemberCertificate(options, certificate),
      isRevoked: (certificate) => index.isRevoked(certificate),
    });
  }
}

/** Returns whether a peer port takes the certificate for a member's. */
function isMemberCertificate({ ownCertificate }: PortOptions, certificate: X509Certificate): boolean {
  return isPeerCertificate(certificate, ownCertificate);
}

function tlsOfPeerPorts({ peerListenOptions }: PortOptions): readonly ServerTls[] {
  return [peerListenOptions, ...(peerListenOptions.additionalPorts ?? [])].flatMap(({ tls }) => tls ?? []);
}

function tlsOfPorts(options: PortOptions): readonly ServerTls[] {
  return [...tlsOfPeerPorts(options), ...options.clientPorts.flatMap(({ tls }) => tls ?? [])];
}
