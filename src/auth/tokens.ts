/**
 * Issues and verifies login tokens. A token contains the user name and the revision at which the password was set. All
 * members have the signing keys (token-secrets.ts), so each can verify every token. Tokens therefore survive restarts, failovers and role
 * changes, but a password change invalidates them. If JWT keys are configured (jwt.ts), a token is a JWT with etcd's
 * claims.
 *
 * As in etcd, each use restarts the lifetime of a token, unless it is a JWT. Only the member that sees the use knows of
 * it. That member can sign a proof of the renewal, with which the token stays valid at the others.
 */
import { createHmac, timingSafeEqual } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import {
  DUMMY_TOKEN_SIGNING_KEY,
  RETIRED_TOKEN_KEY_PREFIX,
  retiredTokenKey,
  type AuthState,
} from "../engine/kv/auth/auth-state.ts";
import { DamagedValueError } from "../engine/kv/damaged-values.ts";
import type { StoreReader } from "../engine/kv/store/store-reader.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";
import type { JwtSignerAndVerifier } from "./jwt.ts";

/** The size of the token cache. Verifying a signature takes 5 µs, and clients send the same token with each call. */
const TOKEN_CACHE_SIZE = 1024;

/** A full cache may forget an extension of less than this share of a token's lifetime. */
const MIN_KEPT_EXTENSION_SHARE = 0.01;

/** The tolerated clock skew: how far in the future a token's issue time may lie. */
const MAX_CLOCK_SKEW_MS = 60_000;

interface AuthAndStore {
  readonly auth: AuthState;
  /** The key-value store. Undefined in a frontend. */
  readonly store?: StoreReader | undefined;
}

/** The store revision and the wall-clock time at which a user logged in. */
type StoreRevisionAndTimeAtLogin = readonly [revision: number, timeMs: number];

interface TokenClaims {
  readonly user: ByteString;
  /** The auth revision in the token. A password change after this revision invalidates the token. */
  readonly authRevision: number;
  expiresMs: number;
  /** How much later than its signed expiry the token expires, because it has been used. */
  extensionMs?: number;
  /** When the token was issued or renewed. Null if the token does not say. */
  issuedMs: number | null;
  /**
   * Set once the token has been rejected for an issue time in the future. It keeps the token invalid even after that
   * time arrives.
   */
  isRejectedForClockSkew?: boolean;
  /** Null if the token does not say, like one from an external JWT issuer. */
  readonly loginRevisionAndTime: StoreRevisionAndTimeAtLogin | null;
  /** Whether `wasClockSetBack` has already compared the login time with the timestamp of the first write after the login. */
  wasCheckedForClockSetBack?: boolean;
}

export interface TokenOptions {
  readonly jwt?: JwtSignerAndVerifier;
  /** Returns the keys that verify tokens. The first signs new ones. By default, `tokenKey` itself is the only one. */
  readonly signingKeysOf?: (tokenKey: string) => readonly string[];
}

export class Tokens {
  readonly #authAndStore: AuthAndStore;
  readonly #nowMs: () => number;
  readonly #lifetimeMs: number;
  readonly #options: TokenOptions;
  /** The cache of tokens that were verified while `#cachedTokenKey` was current. */
  readonly #verifiedTokens = new Map<string, TokenClaims>();
  /** The cache size that triggers the next eviction. */
  #cacheSizeAtNextEviction = TOKEN_CACHE_SIZE;
  #cachedTokenKey: string | null = null;

  /** `nowMs` returns the time of day, which must be about the same on all servers. */
  constructor(machine: AuthAndStore, nowMs: () => number, lifetimeMs: number, options: TokenOptions = {}) {
    this.#options = options;
    this.#authAndStore = machine;
    this.#nowMs = nowMs;
    this.#lifetimeMs = lifetimeMs;
  }

  /**
   * Issues a token after a successful password check. `passwordRevision` is the revision at which that password was
   * set. Authentication must be enabled. Throws GrpcError.
   */
  issue(user: ByteString, passwordRevision: number): string {
    const issuedMs = Math.round(this.#nowMs());
    const expiresMs = Math.round(issuedMs + this.#lifetimeMs);
    const tokenKey = this.#authAndStore.auth.tokenKey ?? "";
    const { jwt } = this.#options;
    const login: StoreRevisionAndTimeAtLogin = [this.#authAndStore.store?.revision ?? 0, issuedMs];
    if (jwt !== undefined)
      return signedJwt(
        jwt,
        { user, authRevision: passwordRevision, expiresMs, issuedMs, loginRevisionAndTime: login },
        tokenKey,
      );
    const [key] = this.#signingKeysOf(tokenKey);
    if (key === undefined) throw etcdError("no leader");
    const claim = encodeMessage([
      [1, user],
      [2, passwordRevision],
      [3, expiresMs],
      [4, issuedMs],
      [5, login[0]],
    ]).toString("base64url");
    return `${claim}.${signatureOf(claim, key)}`;
  }

  #clearCacheIfKeyWasReplaced(tokenKey: string): void {
    if (tokenKey === this.#cachedTokenKey) return;
    this.#verifiedTokens.clear();
    this.#cachedTokenKey = tokenKey;
  }

  /**
   * Returns the user to whom the token was issued. Throws GrpcError if the token is invalid, or if this clock rejects it and
   * `mayHaveExpired` is false. `proof` is a result of `proofOfRenewal` at any member.
   */
  userForToken(token: string, mayHaveExpired: boolean = false, proof: string | null = null): ByteString {
    const { tokenKey, users } = this.#authAndStore.auth;
    const hasNoKey = tokenKey === DUMMY_TOKEN_SIGNING_KEY && this.#options.jwt === undefined;
    if (tokenKey === null || hasNoKey) throw etcdError("invalid auth token");
    this.#clearCacheIfKeyWasReplaced(tokenKey);
    const claim = this.#verifiedTokens.get(token) ?? this.#verifyAndCache(token, tokenKey);
    const nowMs = this.#nowMs();
    const passwordRevision = claim === null ? undefined : users.get(claim.user)?.passwordRevision;
    if (claim === null || passwordRevision === undefined) throw etcdError("invalid auth token");
    if (claim.expiresMs <= nowMs && proof !== null) this.#renewByProof(claim, token, proof, tokenKey);
    const hasExpired = claim.expiresMs <= nowMs;
    if (hasExpired && !mayHaveExpired) throw etcdError("invalid auth token");
    const aheadMs = (claim.issuedMs ?? claim.expiresMs - this.#lifetimeMs) - nowMs;
    if (aheadMs > MAX_CLOCK_SKEW_MS || wasClockSetBack(claim, this.#authAndStore))
      claim.isRejectedForClockSkew = true;
    if (claim.isRejectedForClockSkew === true && !mayHaveExpired) throw etcdError("invalid auth token");
    if (aheadMs > 0) [claim.issuedMs, claim.expiresMs] = [nowMs, claim.expiresMs - aheadMs];
    // RaftKV's own tokens carry the auth revision at which the password was set. An external JWT issuer uses the
    // current auth revision instead, which may be higher.
    const isCurrent =
      this.#options.jwt === undefined
        ? claim.authRevision === passwordRevision
        : claim.authRevision >= passwordRevision;
    if (!isCurrent) throw etcdError("invalid auth token");
    if (this.#options.jwt === undefined && !hasExpired) this.#renew(claim, nowMs);
    return claim.user;
  }

  /**
   * Returns "LIFETIME.TIME.SIGNATURE", which proves when this member last accepted the token. Returns null if the token
   * is not valid here, or cannot be renewed.
   */
  proofOfRenewal(token: string): string | null {
    const claim = this.#verifiedTokens.get(token);
    if (claim?.extensionMs === undefined || claim.isRejectedForClockSkew || claim.expiresMs <= this.#nowMs())
      return null;
    const usedMs = Math.floor(claim.issuedMs ?? 0);
    const [key] = this.#signingKeysOf(this.#cachedTokenKey ?? "");
    return key === undefined
      ? null
      : `${this.#lifetimeMs}.${usedMs}.${signatureOf(`${token}.${usedMs}`, key)}`;
  }

  #signingKeysOf(tokenKey: string): readonly string[] {
    return this.#options.signingKeysOf?.(tokenKey) ?? [tokenKey];
  }

  #renewByProof(claim: TokenClaims, token: string, proof: string, tokenKey: string): void {
    const keys = this.#signingKeysOf(tokenKey);
    const [, usedMs = "", signature = ""] = proof.split(".");
    const nowMs = this.#nowMs();
    const isCurrent =
      Number(usedMs) + this.#lifetimeMs > nowMs && Number(usedMs) <= nowMs + MAX_CLOCK_SKEW_MS;
    if (isCurrent && this.#options.jwt === undefined && hasSignature(`${token}.${usedMs}`, signature, keys))
      this.#renew(claim, Number(usedMs));
  }

  #renew(claim: TokenClaims, usedMs: number): void {
    const expiresMs = usedMs + this.#lifetimeMs;
    claim.extensionMs = (claim.extensionMs ?? 0) + expiresMs - claim.expiresMs;
    claim.issuedMs = usedMs;
    claim.expiresMs = expiresMs;
  }

  #verifyAndCache(token: string, tokenKey: string): TokenClaims | null {
    const { jwt } = this.#options;
    // Without the secrets, which come from the leader, this member cannot tell a valid token from an invalid one.
    if (jwt === undefined && this.#signingKeysOf(tokenKey).length === 0) throw etcdError("no leader");
    const claim =
      jwt === undefined
        ? verifyNativeToken(token, this.#signingKeysOf(tokenKey))
        : verifyJwt(jwt, token, tokenKey);
    if (claim === null) return null;
    if (this.#verifiedTokens.size >= this.#cacheSizeAtNextEviction) this.#evictTokens();
    this.#verifiedTokens.set(token, claim);
    return claim;
  }

  /**
   * Evicts cached tokens. Two kinds of tokens stay until they expire, because only the cache knows their state:
   * - A token that use has extended. Eviction would lose the extension. A tiny one may be lost, because the tokens of
   *   short-lived programs would otherwise fill the memory.
   * - A token that was rejected for clock skew must stay rejected. After eviction, it could be accepted again.
   */
  #evictTokens(): void {
    const nowMs = this.#nowMs();
    const minExtensionMs = MIN_KEPT_EXTENSION_SHARE * this.#lifetimeMs;
    for (const [token, { expiresMs, isRejectedForClockSkew, extensionMs = 0 }] of this.#verifiedTokens)
      if (expiresMs <= nowMs || !(isRejectedForClockSkew || extensionMs > minExtensionMs))
        this.#verifiedTokens.delete(token);
    this.#cacheSizeAtNextEviction = Math.max(TOKEN_CACHE_SIZE, 2 * this.#verifiedTokens.size);
  }
}

/**
 * Returns whether the clock was set back after the token was issued, which would extend the token's lifetime. The check
 * uses the stored timestamps of the revisions written since the login, so it also works after a restart.
 */
function wasClockSetBack(claim: TokenClaims, { store }: AuthAndStore): boolean {
  if (claim.loginRevisionAndTime === null || store === undefined) return false;
  const [revision, timeMs] = claim.loginRevisionAndTime;
  if ((store.stamps.lastBackwardJump?.[0] ?? 0) > revision) return true;
  if (claim.wasCheckedForClockSetBack === true || store.revision <= revision) return false;
  claim.wasCheckedForClockSetBack = true;
  try {
    const next = store.stamps.at(Math.max(revision + 1, store.compactedRevision));
    return next !== null && next.timeMs < timeMs - MAX_CLOCK_SKEW_MS;
  } catch (error) {
    // The timestamp is damaged, so reject the token. Logging in again cures this: the new token has a later login
    // revision, so its check reads a different timestamp.
    if (error instanceof DamagedValueError) return true;
    throw error;
  }
}

function parseLoginClaim(revision: unknown, timeMs: number | null): StoreRevisionAndTimeAtLogin | null {
  return typeof revision === "number" && timeMs !== null ? [revision, timeMs] : null;
}

function verifyNativeToken(token: string, keys: readonly string[]): TokenClaims | null {
  const [content = "", signature = "", ...more] = token.split(".");
  if (more.length > 0 || !hasSignature(content, signature, keys)) return null;
  return decodeTokenClaims(Buffer.from(content, "base64url"));
}

function signedJwt(
  { sign }: JwtSignerAndVerifier,
  { user, authRevision, expiresMs, issuedMs, loginRevisionAndTime }: TokenClaims,
  key: string,
): string {
  if (sign === null)
    throw new GrpcError(STATUS.unknown, "auth: token signing attempted with verify-only key");
  const username = Buffer.from(user, "latin1").toString();
  // Reject a name that is not valid UTF-8. JSON would alter it, so the token could name another user.
  if (Buffer.from(username).toString("latin1") !== user) {
    throw new GrpcError(STATUS.invalidArgument, "a JWT can only name a user whose name is UTF-8");
  }
  const exp = Math.floor(expiresMs / 1000);
  return sign({
    username,
    revision: authRevision,
    exp,
    issuedMs,
    after: loginRevisionAndTime?.[0],
    cluster: deriveJwtClusterClaim(key),
  });
}

function verifyJwt(jwt: JwtSignerAndVerifier, token: string, key: string): TokenClaims | null {
  const {
    username,
    revision,
    exp = Infinity,
    iat,
    issuedMs: ownMs,
    after,
    cluster,
  } = jwt.verify(token) ?? {};
  if (typeof username !== "string" || typeof revision !== "number" || typeof exp !== "number") return null;
  if (cluster !== undefined && cluster !== deriveJwtClusterClaim(key)) return null;
  // If `issuedMs` is null, the issue time is taken to be the expiry minus this server's token lifetime. An external
  // issuer may use any lifetime, so use its `iat` claim instead.
  const foreignMs = typeof iat === "number" ? 1000 * iat : -Infinity;
  const issuedMs = typeof ownMs === "number" ? ownMs : cluster === undefined ? foreignMs : null;
  const login = cluster === undefined ? null : parseLoginClaim(after, issuedMs);
  return {
    user: Buffer.from(username).toString("latin1"),
    authRevision: revision,
    expiresMs: 1000 * exp,
    issuedMs,
    loginRevisionAndTime: login,
  };
}

/**
 * Derives the JWT's `cluster` claim from the replicated token key. A restore changes that key, so earlier JWTs become
 * invalid even if the operator's JWT keys stay the same. Retiring the key does not change the claim.
 */
function deriveJwtClusterClaim(key: string): string {
  const retired = key.startsWith(RETIRED_TOKEN_KEY_PREFIX) ? key : retiredTokenKey(key);
  return retired.slice(RETIRED_TOKEN_KEY_PREFIX.length).slice(0, 16);
}

/** Returns how long the member that has signed a proof of renewal keeps an unused token valid. */
export function tokenLifetimeMsOfProof(proof: string): number {
  return Number.parseInt(proof, 10);
}

function hasSignature(content: string, signature: string, keys: readonly string[]): boolean {
  const given = Buffer.from(signature);
  return keys.some((key) => {
    const expected = Buffer.from(signatureOf(content, key));
    return given.length === expected.length && timingSafeEqual(given, expected);
  });
}

function signatureOf(content: string, key: string): string {
  return createHmac("sha256", key).update(content).digest("base64url");
}

function decodeTokenClaims(bytes: Buffer): TokenClaims {
  const cursor = new MessageCursor(bytes);
  let [user, revision, expiresMs] = ["", 0, 0];
  let issuedMs: number | null = null;
  let after: number | null = null;
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) user = cursor.readByteString();
    else if (tag === integerTag(2)) revision = cursor.readInteger();
    else if (tag === integerTag(3)) expiresMs = cursor.readInteger();
    else if (tag === integerTag(4)) issuedMs = cursor.readInteger();
    else if (tag === integerTag(5)) after = cursor.readInteger();
    else cursor.skip(tag & 7);
  }
  return {
    user,
    authRevision: revision,
    expiresMs,
    issuedMs,
    loginRevisionAndTime: parseLoginClaim(after, issuedMs),
  };
}
