/** Changes of users and roles, and how the log encodes them. */
import { unreachable } from "../../../base/assert.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import { encodeMessage } from "../../../base/protobuf/message-writer.ts";
import type { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import { invalidArgumentError } from "../../../base/received.ts";
import type { KeyRange } from "../key-range.ts";
import { ACCESS_TYPES, type Access } from "./permission.ts";
import type { Revocation, RevocationTarget } from "./revocations.ts";

export type AuthChange =
  /** Enables authentication. `tokenKey` is random text, chosen by the proposer (see `AuthState.tokenKey`). */
  | { readonly kind: "enable"; readonly tokenKey: string }
  | { readonly kind: "disable" }
  /** Ends all tokens, and changes nothing while authentication is disabled. Needs cluster version 6. */
  | { readonly kind: "replaceTokenKey"; readonly tokenKey: string }
  /** A user whose `passwordHash` is null can log in only with a certificate. */
  | { readonly kind: "addUser"; readonly user: ByteString; readonly passwordHash: string | null }
  | { readonly kind: "setPassword"; readonly user: ByteString; readonly passwordHash: string | null }
  | { readonly kind: "deleteUser"; readonly user: ByteString }
  | { readonly kind: "grantRole"; readonly user: ByteString; readonly role: ByteString }
  | { readonly kind: "revokeRole"; readonly user: ByteString; readonly role: ByteString }
  | { readonly kind: "addRole"; readonly role: ByteString }
  | { readonly kind: "deleteRole"; readonly role: ByteString }
  | {
      readonly kind: "grantPermission";
      readonly role: ByteString;
      readonly range: KeyRange;
      readonly access: Access;
    }
  | { readonly kind: "revokePermission"; readonly role: ByteString; readonly range: KeyRange }
  /** These two need cluster version 6. */
  | { readonly kind: "revokeCertificate"; readonly revocation: Revocation }
  | { readonly kind: "unrevokeCertificate"; readonly revocation: RevocationTarget };

/** The log encodes a kind as its index in this list, so the list is append-only. */
const CHANGE_KINDS = [
  "enable",
  "disable",
  "addUser",
  "setPassword",
  "deleteUser",
  "grantRole",
  "revokeRole",
  "addRole",
  "deleteRole",
  "grantPermission",
  "revokePermission",
  "revokeCertificate",
  "unrevokeCertificate",
  "replaceTokenKey",
] as const satisfies readonly AuthChange["kind"][];

/** Protobuf field numbers. */
const KIND_FIELD = 1;
const USER_FIELD = 2;
const ROLE_FIELD = 3;
const TOKEN_KEY_OR_PASSWORD_HASH_FIELD = 4;
const RANGE_START_FIELD = 5;
const RANGE_END_FIELD = 6;
const RANGE_HAS_NO_END_FIELD = 7;
const ACCESS_FIELD = 8;
const CERTIFICATE_ID_FIELD = 9;
const COMMON_NAME_FIELD = 10;
const REVOKED_AT_FIELD = 11;
const EXPIRES_AT_FIELD = 12;

export function encodeAuthChange(change: AuthChange): Buffer {
  const { range = null } = "range" in change ? change : {};
  const revocation: Partial<Revocation> = "revocation" in change ? change.revocation : {};
  return encodeMessage([
    [KIND_FIELD, CHANGE_KINDS.indexOf(change.kind)],
    [USER_FIELD, "user" in change ? change.user : ""],
    [ROLE_FIELD, "role" in change ? change.role : ""],
    [TOKEN_KEY_OR_PASSWORD_HASH_FIELD, tokenKeyOrPasswordHash(change)],
    [RANGE_START_FIELD, range?.start ?? ""],
    [RANGE_END_FIELD, range?.end ?? ""],
    [RANGE_HAS_NO_END_FIELD, Number(range?.end === null)],
    [ACCESS_FIELD, "access" in change ? ACCESS_TYPES.indexOf(change.access) : 0],
    [CERTIFICATE_ID_FIELD, revocation.id ?? ""],
    [COMMON_NAME_FIELD, revocation.name ?? ""],
    [REVOKED_AT_FIELD, revocation.revokedAtMs ?? 0],
    [EXPIRES_AT_FIELD, revocation.expiresAtMs ?? 0],
  ]);
}

function tokenKeyOrPasswordHash(change: AuthChange): string {
  if ("tokenKey" in change) return change.tokenKey;
  return "passwordHash" in change ? (change.passwordHash ?? "") : "";
}

/** Decodes a change of users or roles. Throws RaftKvError "invalidArgument" if it is malformed. */
export function decodeAuthChange(fields: ProtoFields): AuthChange {
  const kindAt = fields.integerField(KIND_FIELD);
  const user = fields.byteStringField(USER_FIELD);
  const role = fields.byteStringField(ROLE_FIELD);
  const secret = fields.byteStringField(TOKEN_KEY_OR_PASSWORD_HASH_FIELD);
  const accessAt = fields.integerField(ACCESS_FIELD);
  const [kind, access] = [CHANGE_KINDS[kindAt], ACCESS_TYPES[accessAt]];
  if (kind === undefined)
    throw invalidArgumentError(`change ${kindAt} of users and roles is not known to this version`);
  const range = {
    start: fields.byteStringField(RANGE_START_FIELD),
    end: fields.integerField(RANGE_HAS_NO_END_FIELD) === 0 ? fields.byteStringField(RANGE_END_FIELD) : null,
  };
  const passwordHash = secret === "" ? null : secret;
  switch (kind) {
    case "enable":
    case "replaceTokenKey":
      return { kind, tokenKey: secret };
    case "disable":
      return { kind };
    case "addUser":
    case "setPassword":
      return { kind, user, passwordHash };
    case "deleteUser":
      return { kind, user };
    case "grantRole":
    case "revokeRole":
      return { kind, user, role };
    case "addRole":
    case "deleteRole":
      return { kind, role };
    case "grantPermission":
      if (access === undefined) throw invalidArgumentError(`access ${accessAt} is not known to this version`);
      return { kind, role, range, access };
    case "revokePermission":
      return { kind, role, range };
    case "revokeCertificate":
      return { kind, revocation: decodeRevocation(fields) };
    case "unrevokeCertificate": {
      const { id, name } = decodeRevocation(fields);
      return { kind, revocation: { id, name } };
    }
    default:
      return unreachable(kind);
  }
}

function decodeRevocation(fields: ProtoFields): Revocation {
  const id = fields.byteStringField(CERTIFICATE_ID_FIELD);
  const revokedAtMs = fields.integerField(REVOKED_AT_FIELD);
  const expiresAtMs = fields.integerField(EXPIRES_AT_FIELD);
  if (id === "" || ![revokedAtMs, expiresAtMs].every((ms) => Number.isSafeInteger(ms) && ms >= 0))
    throw invalidArgumentError("a revocation needs an id, and times since the epoch");
  return { id, name: fields.byteStringField(COMMON_NAME_FIELD), revokedAtMs, expiresAtMs };
}
