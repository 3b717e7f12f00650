/** The table of revoked client certificates. It is part of the auth state, so it is saved and copied wherever users are. */
import type { ByteString } from "../../../base/byte-string.ts";

/** The `id` of a revocation that covers every certificate of its name that was issued until `revokedAtMs`. */
export const ALL_OF_NAME = "*";

/** One certificate, or all certificates of a name. */
export interface RevocationTarget {
  /** The id of a certificate (net/grpc/tls/certificate-id.ts), or ALL_OF_NAME. */
  readonly id: string;
  /** The common name. Beside the id of a certificate it only informs, and is empty if it is unknown. */
  readonly name: ByteString;
}

export interface Revocation extends RevocationTarget {
  /** Since the epoch. The proposer chooses it. */
  readonly revokedAtMs: number;
  /** When the one certificate expires, since the epoch. 0 if that is unknown. */
  readonly expiresAtMs: number;
}

/** The bound of the table, which is checked before a revocation is proposed. It holds about 3,500 revocations. */
export const MAX_REVOCATION_TABLE_BYTES = 256 * 1024;

/** What a snapshot needs for a revocation, besides its name. */
const BYTES_PER_REVOCATION = 64;

export function revocationTableBytes(table: readonly RevocationTarget[]): number {
  return table.reduce((sum, { name }) => sum + BYTES_PER_REVOCATION + name.length, 0);
}

/** Returns a text that is equal for two revocations of the same certificate or name. */
export function revocationKey({ id, name }: RevocationTarget): string {
  return id === ALL_OF_NAME ? id + name : id;
}

export function findRevocation(table: readonly Revocation[], target: RevocationTarget): Revocation | null {
  const key = revocationKey(target);
  return table.find((each) => revocationKey(each) === key) ?? null;
}

/** Returns the table with a revocation, or the same table if that adds nothing. A name's time only moves forward. */
export function withRevocation(table: readonly Revocation[], added: Revocation): readonly Revocation[] {
  const former = findRevocation(table, added);
  if (former !== null && (added.id !== ALL_OF_NAME || added.revokedAtMs <= former.revokedAtMs)) return table;
  return [...table.filter((each) => each !== former), added];
}

/** Returns the table without a revocation, or the same table if it has none for `target`. */
export function withoutRevocation(
  table: readonly Revocation[],
  target: RevocationTarget,
): readonly Revocation[] {
  const former = findRevocation(table, target);
  return former === null ? table : table.filter((each) => each !== former);
}
