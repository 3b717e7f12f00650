/**
 * Matches certificates against the cluster's revocations. Names are compared by their digests, because a frontend
 * fetches the revocations without credentials, and the answer must not list the users.
 */
import { hash, type X509Certificate } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { ALL_OF_NAME, type Revocation } from "../engine/kv/auth/revocations.ts";
import { certificateIdOf, issuedAtMsOf } from "../net/grpc/tls/certificate-id.ts";
import { commonNameOf } from "../net/grpc/tls/tls-admission.ts";
import type { CertificateDigest, RevocationDigest } from "../net/wire/wire.ts";

/** The metadata in which a frontend describes its client's certificate, as `formatCertificateDigest` does. */
export const CLIENT_CERTIFICATE_HEADER = "raftkv-certificate";

/** Every change of the table checks all connections again, and parsing a name is slow. */
const digestByCertificate = new WeakMap<X509Certificate, CertificateDigest>();

export function certificateDigestOf(certificate: X509Certificate): CertificateDigest {
  return digestByCertificate.getOrInsertComputed(certificate, () => ({
    id: certificateIdOf(certificate),
    nameDigest: nameDigestOf(Buffer.from(commonNameOf(certificate)).toString("latin1")),
    issuedAtMs: issuedAtMsOf(certificate),
  }));
}

export function formatCertificateDigest({ id, nameDigest, issuedAtMs }: CertificateDigest): string {
  return `${id} ${nameDigest} ${issuedAtMs}`;
}

export function parseCertificateDigest(text: string): CertificateDigest {
  const [id = "", nameDigest = "", issuedAtMs = ""] = text.split(" ");
  return { id, nameDigest, issuedAtMs: Number(issuedAtMs) };
}

export function revocationDigestOf({ id, name, revokedAtMs }: Revocation): RevocationDigest {
  return id === ALL_OF_NAME
    ? { id: "", nameDigest: nameDigestOf(name), issuedUntilMs: revokedAtMs }
    : { id, nameDigest: "", issuedUntilMs: 0 };
}

function nameDigestOf(name: ByteString): string {
  return hash("sha256", Buffer.from(name, "latin1"), "hex").slice(0, 20);
}

export class RevocationIndex {
  readonly #ids = new Set<string>();
  readonly #issuedUntilMsByName = new Map<string, number>();

  constructor(revocations: readonly RevocationDigest[]) {
    for (const { id, nameDigest, issuedUntilMs } of revocations) {
      if (id === "") this.#issuedUntilMsByName.set(nameDigest, issuedUntilMs);
      else this.#ids.add(id);
    }
  }

  static of(table: readonly Revocation[]): RevocationIndex {
    return new RevocationIndex(table.map(revocationDigestOf));
  }

  covers({ id, nameDigest, issuedAtMs }: CertificateDigest): boolean {
    return this.#ids.has(id) || issuedAtMs <= (this.#issuedUntilMsByName.get(nameDigest) ?? -Infinity);
  }

  isRevoked(certificate: X509Certificate): boolean {
    return (
      this.#ids.size + this.#issuedUntilMsByName.size > 0 && this.covers(certificateDigestOf(certificate))
    );
  }
}
