/** Recognizes bcrypt hashes, the only password hashes that etcd can verify. */
import { decodeUtf8OrNull } from "../../../base/byte-string.ts";
import type { AuthState } from "./auth-state.ts";

const BCRYPT_HASH_PATTERN = /^\$2[aby]\$(0[4-9]|[12]\d|3[01])\$[./A-Za-z0-9]{53}$/;

export const NON_BCRYPT_USERS_WARNING =
  "etcd checks only bcrypt hashes, so to log in there these users need a new password of at most 72 bytes";

/** Returns the cost factor of a bcrypt hash, or null if `hash` is not a bcrypt hash. */
export function bcryptCost(hash: string): number | null {
  const digits = BCRYPT_HASH_PATTERN.exec(hash)?.[1];
  return digits === undefined ? null : Number(digits);
}

/** Returns the sorted names of the users whose password hash is not bcrypt. */
export function usersWithoutBcrypt({ users }: AuthState): readonly string[] {
  const others = [...users].filter(
    ([, { passwordHash: hash }]) => hash !== null && bcryptCost(hash) === null,
  );
  return others.map(([name]) => decodeUtf8OrNull(name) ?? name).toSorted();
}
