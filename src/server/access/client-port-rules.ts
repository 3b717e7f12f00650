/** Tells whether a member's client ports would accept a caller that has connected to its peer port. */
import type { X509Certificate } from "node:crypto";
import type { ClientAdmission } from "../../auth/identity.ts";
import { isLoopback } from "../../base/loopback.ts";
import { isSocketPath, type ByteStream } from "../../net/grpc/tcp-socket.ts";
import { reasonToRejectCertificateNames } from "../../net/grpc/tls/tls-admission.ts";
import { asksForClientCertificate, type ServerTls } from "../../net/grpc/tls/tls-port.ts";
import { requiresClientCertificates } from "../../net/tls.ts";
import type { ClientPort } from "../options.ts";

type Caller = Pick<ByteStream, "remoteAddress" | "localAddress" | "certificate">;

/** `peerTls` belongs to the port that has verified the caller's certificate, if there is one. */
export function admissionAtClientPorts(
  ports: readonly ClientPort[],
  caller: Caller,
  peerTls: ServerTls | null,
): ClientAdmission {
  const forClients = ports.filter(({ serves }) => serves !== "metrics");
  // Without another port, the peer port is the client port.
  if (forClients.length === 0) return "withCertificate";
  const reachable = forClients.filter(({ hosts }) => hosts.some((host) => canReach(caller, host)));
  const { certificate } = caller;
  if (certificate && peerTls && reachable.some(({ tls }) => tls && accepts(tls, certificate, peerTls)))
    return "withCertificate";
  return reachable.every(requiresClientCertificates) ? "refused" : "anonymously";
}

/** A caller without an address has come through a Unix socket. */
function canReach({ remoteAddress, localAddress }: Caller, host: string): boolean {
  if (!remoteAddress) return true;
  if (isSocketPath(host)) return false;
  return !isLoopback(host) || isLoopback(remoteAddress) || remoteAddress === localAddress;
}

function accepts(tls: ServerTls, certificate: X509Certificate, peerTls: ServerTls): boolean {
  if (!asksForClientCertificate(tls)) return false;
  const trusted = tls.credentials.trustedCaCertificates;
  const isTrusted = ({ raw }: X509Certificate): boolean => trusted.some((ca) => ca.raw.equals(raw));
  // The caller's intermediate CAs are not known here, so a revocation list could not be checked against them.
  const trustsSameChains =
    tls.revoked === undefined && peerTls.credentials.trustedCaCertificates.every(isTrusted);
  return (
    (trustsSameChains || trusted.some((ca) => certificate.verify(ca.publicKey))) &&
    reasonToRejectCertificateNames(certificate, tls.allowedNames) === null &&
    (tls.revoked?.revocationError([certificate]) ?? null) === null
  );
}
