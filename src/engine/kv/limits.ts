/**
 * The quotas and rate limits of key prefixes and users. They are replicated as part of ClusterInfo. api/limits/
 * enforces them before a request is proposed or served, so they never affect how a log entry is applied (rule Q1).
 */
import type { ByteString } from "../../base/byte-string.ts";

/** Quotas limit the number of live keys under a prefix, and the size of those keys and values. History does not count. */
export const QUOTA_KINDS = ["keys", "bytes"] as const;
export const RATE_LIMIT_KINDS = [
  "writesPerSecond",
  "writeBytesPerSecond",
  "readsPerSecond",
  "readBytesPerSecond",
] as const;
export const LIMIT_KINDS = [...QUOTA_KINDS, ...RATE_LIMIT_KINDS] as const;

export type QuotaKind = (typeof QUOTA_KINDS)[number];
export type RateLimitKind = (typeof RATE_LIMIT_KINDS)[number];
export type LimitKind = QuotaKind | RateLimitKind;

/** The key prefix or user to which a quota or rate limit applies. Each subject has at most one Limit. */
export interface LimitSubject {
  readonly scope: "prefix" | "user";
  /** The key prefix or user name. The empty prefix covers all keys. */
  readonly name: ByteString;
}

/**
 * The cluster-wide quotas and rate limits of one prefix or user. An absent field means unlimited. A quota can be 0, but
 * a rate limit cannot.
 */
export interface UsageLimit extends LimitSubject, Readonly<Partial<Record<LimitKind, number>>> {
  /** In a dry run, calls over the limit are counted and logged, but not rejected. */
  readonly isDryRun: boolean;
}

/** The number of limits is capped, because each change of a limit copies and indexes all of them. */
export const MAX_USAGE_LIMIT_COUNT = 256;
export const MAX_LIMIT_NAME_BYTES = 1024;

export function isQuota(measure: LimitKind): measure is QuotaKind {
  return measure === "keys" || measure === "bytes";
}

/** Returns a unique id for the key prefix or user to which a limit applies. */
export function limitSubjectId({ scope, name }: LimitSubject): ByteString {
  return `${scope} ${name}`;
}

export function isSamePrefixOrUser(left: LimitSubject, right: LimitSubject): boolean {
  return left.scope === right.scope && left.name === right.name;
}

/**
 * Returns a sorted copy of `limits` in which `subject`, a prefix or a user, has the given limit, or none if `limit` is
 * null. The copy is shallow, so the other limits can still be compared with `===`.
 */
export function withLimitSetOrRemoved(
  limits: readonly UsageLimit[],
  subject: LimitSubject,
  limit: UsageLimit | null,
): readonly UsageLimit[] {
  const others = limits.filter((each) => !isSamePrefixOrUser(each, subject));
  return limit === null
    ? others
    : [...others, limit].toSorted((a, b) => (limitSubjectId(a) < limitSubjectId(b) ? -1 : 1));
}

export function isWellFormedLimitSubject({ scope, name }: LimitSubject): boolean {
  return (scope === "prefix" || scope === "user") && typeof name === "string";
}

/**
 * Checks only that the limit's fields have the right types. The stricter rules in `limitValidationError` may change,
 * and that must not invalidate a committed entry.
 */
export function isWellFormedLimit(limit: UsageLimit): boolean {
  const hasNumbers = LIMIT_KINDS.map((measure) => limit[measure] ?? 0).every(
    (n) => Number.isSafeInteger(n) && n >= 0,
  );
  return isWellFormedLimitSubject(limit) && hasNumbers && typeof limit.isDryRun === "boolean";
}

/** Validates a new limit before it is proposed. Returns an error message, or null if it is valid. */
export function limitValidationError(limit: UsageLimit): string | null {
  if (!isWellFormedLimit(limit)) return "the numbers of a limit must be whole, not negative, and below 2^53";
  if (limit.name.length > MAX_LIMIT_NAME_BYTES)
    return `the ${limit.scope} of a limit has at most ${MAX_LIMIT_NAME_BYTES} bytes`;
  if (LIMIT_KINDS.every((measure) => limit[measure] === undefined))
    return "a limit needs at least one quota or rate";
  if (RATE_LIMIT_KINDS.some((rate) => limit[rate] === 0))
    return "a rate must be at least 1. To stop a user entirely, revoke their roles";
  if (limit.scope === "prefix") return null;
  if (limit.name === "") return "the user of a limit must not be empty";
  return QUOTA_KINDS.some((quota) => limit[quota] !== undefined)
    ? "a user can have rates but no quota, because keys have no owner. Set the quota for the prefix that the user writes to"
    : null;
}
