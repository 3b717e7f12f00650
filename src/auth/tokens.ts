/**
 * Issues and verifies login tokens. A token contains the user name and the revision at which the password was set. The
 * signing key is replicated, so every member can verify every token. Tokens therefore survive restarts, failovers and role
 * changes, but a password change invalidates them. If JWT keys are configured (jwt.ts), a token is a JWT with etcd's
 * claims.
 */
import { createHmac, hash, timingSafeEqual } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../base/protobuf/message-cursor.ts";
import { encodeMessage } from "../base/protobuf/message-writer.ts";
import { DUMMY_TOKEN_SIGNING_KEY, type AuthState } from "../engine/kv/auth/auth-state.ts";
import { DamagedValueError } from "../engine/kv/damaged-values.ts";
import type { StoreReader } from "../engine/kv/store/store-reader.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";
import type { JwtSignerAndVerifier } from "./jwt.ts";

/** The size of the token cache. Verifying a signature takes 5 µs, and clients send the same token with each call. */
const TOKEN_CACHE_SIZE = 1024;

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
  /** When the token was issued or renewed. Null in tokens from release 0.3. */
  issuedMs: number | null;
  /**
   * Set once the token has been rejected for an issue time in the future. It keeps the token invalid even after that
   * time arrives.
   */
  isRejectedForClockSkew?: boolean;
  /** Null if the token was issued by release 0.3 or by an external JWT issuer. */
  readonly loginRevisionAndTime: StoreRevisionAndTimeAtLogin | null;
  /** Whether `wasClockSetBack` has already compared the login time with the timestamp of the first write after the login. */
  wasCheckedForClockSetBack?: boolean;
}

export interface TokenOptions {
  /** Whether each use of a token restarts its lifetime. Other servers do not learn of the renewal. */
  readonly isRenewedByUse?: boolean;
  readonly jwt?: JwtSignerAndVerifier;
}

export class Tokens {
  readonly #authAndStore: AuthAndStore;
  readonly #nowMs: () => number;
  readonly #lifetimeMs: number;
  readonly #options: TokenOptions;
  /** The cache of tokens that were verified against `#cachedSigningKey`. */
  readonly #verifiedTokens = new Map<string, TokenClaims>();
  /** The cache size that triggers the next eviction. */
  #cacheSizeAtNextEviction = TOKEN_CACHE_SIZE;
  #cachedSigningKey: string | null = null;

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
    const key = this.#authAndStore.auth.tokenKey ?? "";
    const { jwt } = this.#options;
    const login: StoreRevisionAndTimeAtLogin = [this.#authAndStore.store?.revision ?? 0, issuedMs];
    if (jwt !== undefined)
      return signedJwt(
        jwt,
        { user, authRevision: passwordRevision, expiresMs, issuedMs, loginRevisionAndTime: login },
        key,
      );
    const claim = encodeMessage([
      [1, user],
      [2, passwordRevision],
      [3, expiresMs],
      [4, issuedMs],
      [5, login[0]],
    ]).toString("base64url");
    return `${claim}.${signatureOf(claim, key)}`;
  }

  /**
   * Returns the user to whom the token was issued. Throws GrpcError if the token is invalid, or if this clock rejects it and
   * `mayHaveExpired` is false.
   */
  userForToken(token: string, mayHaveExpired: boolean = false): ByteString {
    const { tokenKey, users } = this.#authAndStore.auth;
    const hasNoKey = tokenKey === DUMMY_TOKEN_SIGNING_KEY && this.#options.jwt === undefined;
    if (tokenKey === null || hasNoKey) throw etcdError("invalid auth token");
    if (tokenKey !== this.#cachedSigningKey) {
      this.#verifiedTokens.clear();
      this.#cachedSigningKey = tokenKey;
    }
    const claim = this.#verifiedTokens.get(token) ?? this.#verifyAndCache(token, tokenKey);
    const nowMs = this.#nowMs();
    const passwordRevision = claim === null ? undefined : users.get(claim.user)?.passwordRevision;
    if (claim === null || passwordRevision === undefined) throw etcdError("invalid auth token");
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
    if (this.#options.isRenewedByUse === true && !hasExpired) {
      claim.issuedMs = nowMs;
      claim.expiresMs = nowMs + this.#lifetimeMs;
    }
    return claim.user;
  }

  #verifyAndCache(token: string, key: string): TokenClaims | null {
    const { jwt } = this.#options;
    const claim = jwt === undefined ? verifyNativeToken(token, key) : verifyJwt(jwt, token, key);
    if (claim === null) return null;
    if (this.#verifiedTokens.size >= this.#cacheSizeAtNextEviction) this.#evictTokens();
    this.#verifiedTokens.set(token, claim);
    return claim;
  }

  /**
   * Evicts cached tokens. Two kinds of tokens stay until they expire, because only the cache knows their state:
   * - With `isRenewedByUse`, each use extends a token's lifetime. Eviction would lose the extension.
   * - A token that was rejected for clock skew must stay rejected. After eviction, it could be accepted again.
   */
  #evictTokens(): void {
    const nowMs = this.#nowMs();
    for (const [token, { expiresMs, isRejectedForClockSkew }] of this.#verifiedTokens)
      if (expiresMs <= nowMs || !(isRejectedForClockSkew || this.#options.isRenewedByUse))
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

function verifyNativeToken(token: string, key: string): TokenClaims | null {
  const [content = "", signature = "", ...more] = token.split(".");
  const expected = Buffer.from(signatureOf(content, key));
  const given = Buffer.from(signature);
  if (more.length > 0 || given.length !== expected.length || !timingSafeEqual(given, expected)) return null;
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
 * invalid even if the operator's JWT keys stay the same.
 */
function deriveJwtClusterClaim(key: string): string {
  return hash("sha256", `cluster ${key}`, "base64url").slice(0, 16);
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
