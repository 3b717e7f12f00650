/** Applies the cluster's revocations at a member's ports, from its first listen (rule B16). */
import type { X509Certificate } from "node:crypto";
import type { MemberCertificates } from "../api/native/certificate-service.ts";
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
import { isMemberCertificate, type GuardedMember } from "./access/member-guard.ts";
import type { ServerOptions } from "./options.ts";

type PortOptions = Pick<ServerOptions, "peerListenOptions" | "clientPorts" | "stateDirectory">;

/**
 * Applies the revocations in the users files. Call it before a port opens. A damaged file is skipped: the member serves
 * no keys until it has its users from elsewhere (lifecycle/steps/saved-users.ts). `member` is called only once a port is open.
 */
export async function applySavedRevocations(
  options: PortOptions,
  fs: FileSystem,
  member: () => GuardedMember,
): Promise<void> {
  if (tlsOfPorts(options).length === 0) return;
  const saved = await loadLatestUsers(fs, options.stateDirectory).catch(nullIfRaftKvError);
  applyRevocations(options, saved?.revocations ?? [], member);
}

/** Applies the newest revocations that the member knows, and every later change before a call or a watch sees it. */
export function followRevocations(
  member: GuardedMember,
  users: LatestAuthStateTracker,
  authorizer: Pick<Authorizer, "onPermissionsChanged">,
): void {
  let applied: readonly Revocation[] | null = null;
  const apply = (): void => {
    const { revocations } = newestAuthState(users);
    if (revocations !== applied) applyRevocations(member.options, revocations, () => member);
    applied = revocations;
  };
  authorizer.onPermissionsChanged(apply);
  apply();
}

export function memberCertificates(member: GuardedMember, users: LatestAuthStateTracker): MemberCertificates {
  const { options } = member;
  return {
    newestAuthState: () => newestAuthState(users),
    own: () =>
      [...tlsOfPorts(options), options.dialer.tls].flatMap((tls) => tls?.credentials.certificate ?? []),
    isMember(certificate) {
      const { tls } = options.peerListenOptions;
      if (tls === null) return false;
      // Beside a client port, a certificate may come from a CA that the peer port does not trust.
      const isTrusted =
        options.clientPorts.every(({ serves }) => serves === "metrics") ||
        tls.credentials.trustedCaCertificates.some(({ subject }) => subject === certificate.issuer);
      return isTrusted && isListedMember(member, tls, certificate);
    },
  };
}

/** `users.auth` may be a stand-in that denies every login, and has no revocations. */
function newestAuthState({ auth, newestLocalAuthState }: LatestAuthStateTracker): AuthState {
  return auth.revision > newestLocalAuthState.revision ? auth : newestLocalAuthState;
}

function applyRevocations(
  options: PortOptions,
  table: readonly Revocation[],
  member: () => GuardedMember,
): void {
  const index = RevocationIndex.of(table);
  const peerPorts = tlsOfPeerPorts(options);
  for (const tls of tlsOfPorts(options)) {
    certifiedConnectionsOf(tls).setPolicy({
      isMember: (certificate) => peerPorts.includes(tls) && isListedMember(member(), tls, certificate),
      isRevoked: (certificate) => index.isRevoked(certificate),
    });
  }
}

/** A host that only the flags name does not shield a certificate from its revocation or expiry. */
function isListedMember(
  { options, expectedPeers }: GuardedMember,
  tls: ServerTls,
  certificate: X509Certificate,
): boolean {
  return isMemberCertificate(options, tls, certificate, expectedPeers.listedHosts);
}

function tlsOfPeerPorts({ peerListenOptions }: PortOptions): readonly ServerTls[] {
  return [peerListenOptions, ...(peerListenOptions.additionalPorts ?? [])].flatMap(({ tls }) => tls ?? []);
}

function tlsOfPorts(options: PortOptions): readonly ServerTls[] {
  return [...tlsOfPeerPorts(options), ...options.clientPorts.flatMap(({ tls }) => tls ?? [])];
}
