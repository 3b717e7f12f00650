/** Reads etcd's users and roles. */
import { createHash } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { ProtoFields } from "../base/protobuf/proto-fields.ts";
import { AuthLoader, authSectionItems } from "../engine/kv/auth/auth-sections.ts";
import { AuthState, DUMMY_TOKEN_SIGNING_KEY, type User } from "../engine/kv/auth/auth-state.ts";
import { bcryptCost } from "../engine/kv/auth/password-hash.ts";
import { ACCESS_TYPES, comparePermissionRanges, type Permission } from "../engine/kv/auth/permission.ts";
import { singleKeyRange } from "../engine/kv/key-range.ts";
import { ROOT_NAME } from "../engine/kv/log-rules.ts";
import type { BoltReader } from "./bbolt/reader.ts";
import { decodeBoltItemValue, readBucketUint64 } from "./items.ts";
import { KEYS_IN_AUTH_BUCKET, BUCKETS } from "./schema.ts";

/** Reads the users and roles. Throws RaftKvError if the database is corrupt or unreadable. */
export function importAuthState(bolt: BoltReader): AuthState {
  const roles = new Map(decodeNamedItems(bolt, BUCKETS.roles, decodeRole));
  const found = decodeNamedItems(bolt, BUCKETS.users, decodeUser);
  const isEnabled = isAuthEnabledIn(bolt);
  const initial = new AuthState();
  const counted = readBucketUint64(bolt, BUCKETS.auth, KEYS_IN_AUTH_BUCKET.revision);
  if (!isEnabled && roles.size + found.length === 0 && counted <= initial.revision) return initial;
  const revision = Math.max(counted, initial.revision + 1);
  const users = new Map<ByteString, User>();
  for (const [name, { passwordHash, granted }] of found) {
    const known = [...new Set(granted)].filter((role) => role === ROOT_NAME || roles.has(role));
    users.set(name, { passwordHash, passwordRevision: revision, roles: known.toSorted() });
  }
  const tokenKey = isEnabled ? deriveTokenSigningKey(users) : null;
  // Validate with the loader used at startup, so that inconsistent users fail the import rather than the next start.
  const loader = new AuthLoader();
  const sections = authSectionItems(new AuthState({ revision, tokenKey, users, roles, revocations: [] }));
  const auth = sections.every(([name, items]) => loader.add(name, items.flat())) ? loader.finish() : null;
  if (auth === null) throw bolt.corruptionError(null, "the users and roles do not fit together");
  return auth;
}

/** Returns whether authentication is enabled. Throws RaftKvError if the auth bucket is corrupt. */
export function isAuthEnabledIn(bolt: BoltReader): boolean {
  const known: readonly string[] = Object.values(KEYS_IN_AUTH_BUCKET);
  let isEnabled = false;
  for (const { key, value, valueFileOffset } of bolt.items(BUCKETS.auth)) {
    // Reject unknown keys and invalid flags, because corruption must not be read as "authentication is disabled".
    const name = key.toString("latin1");
    const isFlag = name === KEYS_IN_AUTH_BUCKET.isEnabled;
    if (!known.includes(name) || (isFlag && (value.length !== 1 || value.readUInt8() > 1)))
      throw bolt.corruptionError(valueFileOffset, "it is not clear whether authentication is enabled");
    isEnabled ||= isFlag && value.readUInt8() === 1;
  }
  return isEnabled;
}

/**
 * Derives a token signing key from the password hashes, because etcd stores no key and all members need the same one.
 * The hashes' random salts make the key unguessable.
 */
function deriveTokenSigningKey(users: ReadonlyMap<ByteString, User>): string {
  const hashes = Array.from(users.values(), ({ passwordHash }) => passwordHash);
  if (hashes.every((hash) => hash === null)) return DUMMY_TOKEN_SIGNING_KEY;
  return createHash("sha256").update(JSON.stringify(hashes)).digest("base64url");
}

/**
 * Decodes a bucket of users or roles. The name in each message must equal its key in the bucket. `decode` returns null
 * for a corrupt message.
 */
function decodeNamedItems<T>(
  bolt: BoltReader,
  bucket: string,
  decode: (message: ProtoFields) => readonly [name: ByteString, content: T] | null,
): readonly (readonly [name: ByteString, content: T])[] {
  return Array.from(bolt.items(bucket), (item) => {
    const decoded = decodeBoltItemValue(bolt, item, (cursor) => decode(new ProtoFields(cursor)));
    if (decoded?.[0] === item.key.toString("latin1")) return decoded;
    throw bolt.corruptionError(item.valueFileOffset, `this item of ${bucket} is damaged`);
  });
}

function decodeUser(
  user: ProtoFields,
): readonly [ByteString, { readonly passwordHash: string | null; readonly granted: readonly ByteString[] }] {
  const hash = user.byteStringField(2);
  const granted = user.repeatedByteStringField(3);
  const hasPassword = user.messageField(4).integerField(1) === 0;
  // If the hash is not bcrypt, import the user without a password. etcd could not have verified that hash either.
  return [
    user.byteStringField(1),
    { passwordHash: hasPassword && bcryptCost(hash) !== null ? hash : null, granted },
  ];
}

function decodeRole(role: ProtoFields): readonly [ByteString, readonly Permission[]] | null {
  const granted = role.repeatedMessageField(2).map(decodePermission);
  if (!granted.every((permission) => permission !== null)) return null;
  // Merge duplicate ranges. If a role lists a range once for reading and once for writing, etcd grants both.
  const permissions: Permission[] = [];
  for (const next of granted.toSorted(comparePermissionRanges)) {
    const last = permissions.at(-1);
    if (last === undefined || comparePermissionRanges(last, next) !== 0) permissions.push(next);
    else if (last.access !== next.access) permissions.splice(-1, 1, { ...next, access: "readWrite" });
  }
  return [role.byteStringField(1), permissions];
}

function decodePermission(permission: ProtoFields): Permission | null {
  const access = ACCESS_TYPES[permission.integerField(1)];
  const start = permission.byteStringField(2);
  const end = permission.byteStringField(3);
  if (access === undefined) return null;
  return { range: end === "" ? singleKeyRange(start) : { start, end: end === "\0" ? null : end }, access };
}
