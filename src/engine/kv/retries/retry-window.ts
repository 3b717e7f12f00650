/**
 * Detects retried writes. A write can carry two ids, and it is a duplicate if either id has been seen with it before:
 *
 * - The routed call id. A frontend assigns one to each client call, and keeps it when it retries. sessions.ts checks
 *   this id.
 * - The request id (clientId, requestId), which the client chooses. Clients reuse request ids, so a fingerprint of the
 *   last write's keys and values is stored for each. Only a write with the same fingerprint is a duplicate.
 *
 * The routed call id is recorded even for a duplicate request, because the frontend may retry the call after the client
 * has reused the request id. In this example, writes A and B share one request id:
 *
 *   write | routed call | result    | reason
 *   A     | 1           | applied   | the request id is new
 *   B     | 2           | applied   | the last write was A
 *   A     | 1           | duplicate | the frontend retries call 1
 *   A     | 3           | applied   | the call is new, and the last write was B
 *   A     | 4           | duplicate | the client retries its last write
 *   B     | 5           | applied   | the last write was A
 *   A     | 4           | duplicate | call 4 was recorded, although it was not applied
 *
 * The `capacity` most recently applied request ids are kept. A duplicate does not refresh its id. This state depends
 * only on the log and on `capacity`, so it is the same on every member (rule C3).
 */
import { hash } from "node:crypto";
import { decodeUtf8OrNull } from "../../../base/byte-string.ts";
import { nativePutsOf, type Command, type RequestId } from "../commands/command.ts";
import { FifoMap } from "./fifo-map.ts";
import { RetrySessions, type FrozenSessions } from "./sessions.ts";

/** The last write that took effect under a (clientId, requestId) pair. */
export interface RememberedRequest {
  /** The SHA-256 of the write's keys and values. */
  readonly fingerprint: string;
  /** The write's log index. */
  readonly logIndex: number;
}

export class RetryWindow {
  /** The last write of each request, keyed by "clientId/requestId". */
  readonly #requests: FifoMap<RememberedRequest>;
  readonly sessions: RetrySessions;

  /** Remembers up to `capacity` request ids, and as many routed calls. `capacity` must be at least 1. */
  constructor(capacity: number) {
    this.#requests = new FifoMap(capacity);
    this.sessions = new RetrySessions(capacity);
  }

  get maxRememberedRequests(): number {
    return this.#requests.capacity;
  }

  /**
   * Returns true if the last write with this request id had the same keys and values. Otherwise stores this write's
   * fingerprint for the id.
   */
  isDuplicateElseRecord(index: number, write: Command): boolean {
    const { request } = write;
    if (request === null) return false;
    const name = formatRequestId(request);
    const fingerprint = fingerprintOf(write);
    if (this.#requests.get(name)?.fingerprint === fingerprint) return true;
    if (this.#matchesLegacyFingerprint(name, write)) return true;
    this.#requests.set(name, { fingerprint, logIndex: index });
    return false;
  }

  /** Returns whether the write is a duplicate, like `isDuplicateElseRecord`, but does not record it. */
  isDuplicateRequest(write: Command): boolean {
    const { request } = write;
    if (request === null) return false;
    const name = formatRequestId(request);
    return (
      this.#requests.get(name)?.fingerprint === fingerprintOf(write) ||
      this.#matchesLegacyFingerprint(name, write)
    );
  }

  /** Returns whether the write matches a legacy fingerprint, from the release that stored keys and values as text. */
  #matchesLegacyFingerprint(name: string, write: Command): boolean {
    const known = this.#requests.get(name)?.fingerprint;
    if (known?.startsWith(LEGACY_FINGERPRINT_PREFIX) !== true) return false;
    const pairs = nativePutsOf(write).map(({ key, value }) => [
      decodeUtf8OrNull(key),
      decodeUtf8OrNull(value),
    ]);
    return known === legacyTextFingerprint(write.kind === "put" ? pairs[0] : pairs);
  }

  /** Returns a point-in-time copy for a snapshot. */
  frozenCopy(): FrozenRetryWindow {
    return { requests: this.#requests.entries(), ...this.sessions.frozenCopy() };
  }

  /** Restores a request from a snapshot. Returns false if its id is already known or the window is full. */
  tryAddRequestFromSnapshot(name: string, last: RememberedRequest): boolean {
    return this.#requests.tryAdd(name, last);
  }
}

/** The content of a RetryWindow at one moment, oldest first. */
export interface FrozenRetryWindow extends FrozenSessions {
  readonly requests: Iterable<readonly [name: string, last: RememberedRequest]>;
}

/**
 * Marks fingerprints from the release that hashed keys and values as text instead of bytes. They cannot be recomputed,
 * because the original writes are not stored.
 */
export const LEGACY_FINGERPRINT_PREFIX = "text:";

const FINGERPRINT_PATTERN = new RegExp(`^(${LEGACY_FINGERPRINT_PREFIX})?[A-Za-z0-9_-]{43}$`);

export function isRequestFingerprint(value: unknown): value is string {
  return typeof value === "string" && FINGERPRINT_PATTERN.test(value);
}

/** Returns a legacy fingerprint. `content` has the shape that `fingerprintInput` returns, with keys and values decoded as text. */
export function legacyTextFingerprint(content: unknown): string {
  return LEGACY_FINGERPRINT_PREFIX + hash("sha256", JSON.stringify(content), "base64url");
}

function formatRequestId({ clientId, requestId }: RequestId): string {
  return `${clientId}/${requestId}`;
}

/**
 * Hashes a write's keys and values, to recognise a retry. The input is JSON so that a client cannot make two different
 * writes collide: JSON delimits each string, and escapes lone surrogates, which UTF-8 would all encode alike.
 */
function fingerprintOf(write: Command): string {
  if (write.kind === "baseWrites") return write.fingerprint;
  return hash("sha256", JSON.stringify(fingerprintInput(write)), "base64url");
}

/**
 * Returns the keys and values from which a write's fingerprint is computed. Only puts and batches need one, because no
 * other command carries a request id. A put and a batch of the same single write get different fingerprints.
 */
function fingerprintInput(write: Command): unknown {
  return write.kind === "put"
    ? [write.key, write.value]
    : nativePutsOf(write).map(({ key, value }) => [key, value]);
}
