/**
 * The tokens of users that have logged in. A token names its user, and the revision at which the user's password was set. Every server
 * can check it, because the key that signs it is replicated. So tokens survive restarts, failovers and changes of roles, and a new
 * password ends them.
 */
import { createHmac, timingSafeEqual } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { bytesTag, integerTag, MessageCursor } from "../base/message-cursor.ts";
import { encodeMessage } from "../base/message-writer.ts";
import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";

/** Checking a signature takes 5 µs, and clients send the same token with each call. */
const MAX_CHECKED = 1024;

interface Claim {
  readonly user: ByteString;
  readonly passwordRevision: number;
  readonly expiresMs: number;
}

export class Tokens {
  readonly #machine: { readonly auth: AuthState };
  readonly #nowMs: () => number;
  readonly #lifetimeMs: number;
  /** Tokens that `#key` has signed. */
  readonly #checked = new Map<string, Claim>();
  #key: string | null = null;

  /** `nowMs` returns the time of day, which must be about the same on all servers. */
  constructor(machine: { readonly auth: AuthState }, nowMs: () => number, lifetimeMs: number) {
    this.#machine = machine;
    this.#nowMs = nowMs;
    this.#lifetimeMs = lifetimeMs;
  }

  /** Returns a token for a user whose password, of this revision, was checked. Authentication must be enabled. */
  issue(user: ByteString, passwordRevision: number): string {
    const claim = encodeMessage([
      [1, user],
      [2, passwordRevision],
      [3, Math.round(this.#nowMs()) + this.#lifetimeMs],
    ]).toString("base64url");
    return `${claim}.${signatureOf(claim, this.#machine.auth.tokenKey ?? "")}`;
  }

  /** Returns the user that the token was issued to. Throws GrpcError if it is not valid, or not any more. */
  userOf(token: string): ByteString {
    const { tokenKey, users } = this.#machine.auth;
    if (tokenKey === null) throw etcdError("invalid auth token");
    if (tokenKey !== this.#key) {
      this.#checked.clear();
      this.#key = tokenKey;
    }
    const claim = this.#checked.get(token) ?? this.#check(token, tokenKey);
    const isValid =
      claim !== null &&
      claim.expiresMs > this.#nowMs() &&
      claim.passwordRevision === users.get(claim.user)?.passwordRevision;
    if (!isValid) throw etcdError("invalid auth token");
    return claim.user;
  }

  #check(token: string, key: string): Claim | null {
    const [content = "", signature = "", ...more] = token.split(".");
    const expected = Buffer.from(signatureOf(content, key));
    const given = Buffer.from(signature);
    if (more.length > 0 || given.length !== expected.length || !timingSafeEqual(given, expected)) return null;
    const claim = decodeClaim(Buffer.from(content, "base64url"));
    if (this.#checked.size >= MAX_CHECKED) this.#checked.clear();
    this.#checked.set(token, claim);
    return claim;
  }
}

function signatureOf(content: string, key: string): string {
  return createHmac("sha256", key).update(content).digest("base64url");
}

function decodeClaim(bytes: Buffer): Claim {
  const cursor = new MessageCursor(bytes);
  let [user, passwordRevision, expiresMs] = ["", 0, 0];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) user = cursor.byteString();
    else if (tag === integerTag(2)) passwordRevision = cursor.integer();
    else if (tag === integerTag(3)) expiresMs = cursor.integer();
    else cursor.skip(tag & 7);
  }
  return { user, passwordRevision, expiresMs };
}
