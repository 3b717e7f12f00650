/**
 * Ends a connection when a certificate of its handshake expires or is revoked (rule B17). TLS checks a certificate only
 * once, and gRPC keeps connections open for months.
 *
 *   expired   The client is asked to reconnect, so that its in-flight calls finish and a renewed certificate takes over
 *             unnoticed. The next check closes the connection.
 *   revoked   The connection is closed at once.
 */
import type { X509Certificate } from "node:crypto";
import type { ByteStream } from "../tcp-socket.ts";
import { certificateIdOf } from "./certificate-id.ts";
import { commonNameOf, describeCertificate, type RevocationList } from "./tls-admission.ts";
import type { CertificateList } from "./tls-chain.ts";

const CHECK_INTERVAL_MS = 500;

/** The event that a connection emits, with a `CertificateEnd`. If nothing listens, the connection is destroyed. */
export const CERTIFICATE_END_EVENT = "certificateEnd";

export interface CertificateEnd {
  /** The sentence to report, or null if it has been reported. */
  readonly reason: string | null;
  /** Whether in-flight calls may finish. A second event follows. */
  readonly isGraceful: boolean;
}

/** What a process knows about the certificates at one of its ports, beyond their chain. */
export interface CertificatePolicy {
  /**
   * Returns whether the port takes the certificate for a member's. Only a revocation list file ends such a connection.
   * After an expiry, it may be all that keeps the cluster replicating.
   */
  readonly isMember: (certificate: X509Certificate) => boolean;
  /** Returns whether the cluster has revoked the certificate. */
  readonly isRevoked: (certificate: X509Certificate) => boolean;
  /** Brings `isRevoked` up to date before a new connection is served. It must resolve, and soon. */
  readonly refresh?: () => Promise<void>;
}

interface CertifiedConnection {
  /** The certificate of the other side. */
  readonly leaf: X509Certificate;
  readonly chain: CertificateList;
  /** The certificate of the chain that expires first. */
  readonly firstToExpire: X509Certificate;
  expiresAtMs: number;
  isDraining: boolean;
}

interface TlsSettings {
  readonly revoked?: RevocationList | undefined;
}

const connectionsBySettings = new WeakMap<TlsSettings, CertifiedConnections>();

/** Returns the connections of the ports, or of the dialer, with these TLS settings. */
export function certifiedConnectionsOf(tls: TlsSettings): CertifiedConnections {
  return connectionsBySettings.getOrInsertComputed(tls, () => new CertifiedConnections(tls.revoked ?? null));
}

export class CertifiedConnections {
  readonly #revocationList: RevocationList | null;
  readonly #connections = new Map<ByteStream, CertifiedConnection>();
  #policy: CertificatePolicy = { isMember: () => false, isRevoked: () => false };
  /** The content of the revocation list against which all connections were checked. */
  #checkedListVersion = "";
  #timer: ReturnType<typeof setInterval> | null = null;

  constructor(revocationList: RevocationList | null) {
    this.#revocationList = revocationList;
  }

  get policy(): CertificatePolicy {
    return this.#policy;
  }

  get isEmpty(): boolean {
    return this.#connections.size === 0;
  }

  /** Replaces the policy, and closes the connections whose certificates it revokes. */
  setPolicy(policy: CertificatePolicy): void {
    this.#policy = policy;
    for (const [connection, { leaf }] of this.#connections) {
      const reason = this.refusalOf(leaf);
      if (reason !== null) this.#close(connection, reason);
    }
  }

  /** Returns why the policy refuses a certificate, or null. */
  refusalOf(leaf: X509Certificate): string | null {
    return this.#policy.isRevoked(leaf) && !this.#policy.isMember(leaf) ? revokedText(leaf) : null;
  }

  /** Watches a connection until it closes. `chain` is the verified chain of the other side. */
  add(connection: ByteStream, chain: CertificateList, mayExpire: boolean): void {
    const [leaf, ...issuers] = chain;
    if (leaf === undefined || connection.destroyed) return;
    // The handshake has not relied on an issuer that had already expired, such as an old cross-signed CA.
    const firstToExpire = issuers
      .filter((issuer) => expiresAtMsOf(issuer) > Date.now() - 1000)
      .reduce((first, each) => (expiresAtMsOf(each) < expiresAtMsOf(first) ? each : first), leaf);
    const expiresAtMs = mayExpire ? expiresAtMsOf(firstToExpire) : Infinity;
    this.#connections.set(connection, { leaf, chain, firstToExpire, expiresAtMs, isDraining: false });
    connection.once("close", () => this.#forget(connection));
    this.#timer ??= setInterval(() => this.check(Date.now()), CHECK_INTERVAL_MS).unref();
  }

  /** Ends the connections whose certificates have expired, or are in the revocation list file. */
  check(nowMs: number): void {
    // An unreadable list keeps its last content here. It may be half written, and must not cut off every connection.
    const listVersion = this.#revocationList?.lastReadableVersion() ?? "";
    const hasListChanged = listVersion !== this.#checkedListVersion;
    this.#checkedListVersion = listVersion;
    for (const [connection, certified] of this.#connections) {
      if (hasListChanged && this.#revocationList?.findRevoked(certified.chain))
        this.#close(connection, revokedText(certified.leaf));
      else if (certified.isDraining) this.#close(connection, null);
      else if (nowMs >= certified.expiresAtMs) this.#drainUnlessMember(connection, certified);
    }
  }

  #drainUnlessMember(connection: ByteStream, certified: CertifiedConnection): void {
    const { leaf, firstToExpire } = certified;
    certified.expiresAtMs = Infinity;
    if (this.#policy.isMember(leaf)) return;
    certified.isDraining = true;
    const why = firstToExpire === leaf ? "" : ` with its CA ${commonNameOf(firstToExpire)}`;
    const reason = `${describeCertificate(leaf)} has expired${why}`;
    connection.emit(CERTIFICATE_END_EVENT, { reason, isGraceful: true } satisfies CertificateEnd);
  }

  #close(connection: ByteStream, reason: string | null): void {
    this.#forget(connection);
    if (!connection.emit(CERTIFICATE_END_EVENT, { reason, isGraceful: false } satisfies CertificateEnd))
      connection.destroy();
  }

  #forget(connection: ByteStream): void {
    this.#connections.delete(connection);
    if (!this.isEmpty || this.#timer === null) return;
    clearInterval(this.#timer);
    this.#timer = null;
  }
}

/** A certificate is valid through the whole last second of its validity (RFC 5280 §4.1.2.5). */
function expiresAtMsOf({ validTo }: X509Certificate): number {
  return Date.parse(validTo) + 1000;
}

function revokedText(leaf: X509Certificate): string {
  return `${describeCertificate(leaf)} has been revoked (id ${certificateIdOf(leaf)})`;
}
