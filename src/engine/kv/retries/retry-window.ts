/**
 * Detects retried writes. A write can carry two kinds of ids, and either can identify it as a duplicate:
 *
 * - The retry ids. A router, such as a frontend, numbers each call, and keeps the number when it retries. A write is a
 *   duplicate if its router has sent that call number before (sessions.ts).
 * - The request id (clientId, requestId), which the client chooses and may reuse. For each request id, the window
 *   stores a fingerprint: the hash of the last write's keys and values. A write is a duplicate if both its request id
 *   and its fingerprint match.
 *
 * In this example, writes A and B share one request id. The last row shows why a duplicate's call number is recorded
 * too: by the time the router retries call 4, the fingerprint no longer matches.
 *
 *   write | call number | result    | reason
 *   A     | 1           | applied   | the request id is new
 *   B     | 2           | applied   | the last write was A
 *   A     | 1           | duplicate | the router retries call 1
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
import { nativePutsOf, type Command, type ClientAssignedRequestId } from "../commands/command.ts";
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
  /** Maps "clientId/requestId" to the last write that used this id. Clients may reuse an id for different writes. */
  readonly #lastWriteByRequestId: FifoMap<RememberedRequest>;
  readonly sessions: RetrySessions;

  /** `capacity` must be at least 1. It limits the remembered request ids and, separately, the calls in `sessions`. */
  constructor(capacity: number) {
    this.#lastWriteByRequestId = new FifoMap(capacity);
    this.sessions = new RetrySessions(capacity);
  }

  /** The number of entries that `frozenCopy` lists. */
  get entryCount(): number {
    return this.#lastWriteByRequestId.size + this.sessions.entryCount;
  }

  get maxRememberedRequests(): number {
    return this.#lastWriteByRequestId.capacity;
  }

  /**
   * Returns true if the last write with this request id had the same keys and values. Otherwise stores this write's
   * fingerprint for the id.
   */
  detectDuplicateOrRememberWrite(index: number, write: Command): boolean {
    const { request } = write;
    if (request === null) return false;
    const name = formatRequestId(request);
    const fingerprint = fingerprintOf(write);
    if (this.#lastWriteByRequestId.get(name)?.fingerprint === fingerprint) return true;
    if (this.#matchesLegacyFingerprint(name, write)) return true;
    this.#lastWriteByRequestId.set(name, { fingerprint, logIndex: index });
    return false;
  }

  /** Returns whether the write is a duplicate, like `detectDuplicateOrRememberWrite`, but does not record it. */
  isDuplicateRequest(write: Command): boolean {
    const { request } = write;
    if (request === null) return false;
    const name = formatRequestId(request);
    return (
      this.#lastWriteByRequestId.get(name)?.fingerprint === fingerprintOf(write) ||
      this.#matchesLegacyFingerprint(name, write)
    );
  }

  /** Returns whether the write matches a legacy fingerprint, from the release that stored keys and values as text. */
  #matchesLegacyFingerprint(name: string, write: Command): boolean {
    const known = this.#lastWriteByRequestId.get(name)?.fingerprint;
    if (known?.startsWith(LEGACY_FINGERPRINT_PREFIX) !== true) return false;
    const pairs = nativePutsOf(write).map(({ key, value }) => [
      decodeUtf8OrNull(key),
      decodeUtf8OrNull(value),
    ]);
    return known === legacyTextFingerprint(write.kind === "put" ? pairs[0] : pairs);
  }

  /** Returns a point-in-time copy for a snapshot. */
  frozenCopy(): FrozenRetryWindow {
    return { lastWriteByRequestId: this.#lastWriteByRequestId.entries(), ...this.sessions.frozenCopy() };
  }

  /** Restores a request from a snapshot. Returns false if its id is already known or the window is full. */
  tryAddRequestFromSnapshot(name: string, last: RememberedRequest): boolean {
    return this.#lastWriteByRequestId.tryAdd(name, last);
  }
}

/** The content of a RetryWindow at one moment, oldest first. */
export interface FrozenRetryWindow extends FrozenSessions {
  readonly lastWriteByRequestId: Iterable<readonly [name: string, last: RememberedRequest]>;
}

/**
 * Marks a fingerprint from the legacy storage format (storage/legacy/). That format hashed a write's keys and values as
 * text instead of bytes. An old fingerprint cannot be recomputed, because the original write is not stored.
 */
export const LEGACY_FINGERPRINT_PREFIX = "text:";

const FINGERPRINT_PATTERN = new RegExp(`^(${LEGACY_FINGERPRINT_PREFIX})?[A-Za-z0-9_-]{43}$`);

export function isRequestFingerprint(value: unknown): value is string {
  return typeof value === "string" && FINGERPRINT_PATTERN.test(value);
}

/**
 * Computes a fingerprint as the legacy storage format did (storage/legacy/). `content` has the shape that
 * `keysAndValuesToHash` returns, with keys and values decoded as text.
 */
export function legacyTextFingerprint(content: unknown): string {
  return LEGACY_FINGERPRINT_PREFIX + hash("sha256", JSON.stringify(content), "base64url");
}

function formatRequestId({ clientId, requestId }: ClientAssignedRequestId): string {
  return `${clientId}/${requestId}`;
}

/**
 * Hashes a write's keys and values, to recognise a retry. They are encoded as JSON first, so that a client cannot make
 * two different writes collide. JSON keeps ("ab", "c") apart from ("a", "bc"). It also escapes lone surrogates, whereas
 * UTF-8 encoding would replace each with the same character.
 */
function fingerprintOf(write: Command): string {
  if (write.kind === "baseWrites") return write.fingerprint;
  return hash("sha256", JSON.stringify(keysAndValuesToHash(write)), "base64url");
}

/**
 * Returns the keys and values that `fingerprintOf` hashes. It handles only puts, batches and deletions, because no
 * other command carries a client's ClientAssignedRequestId. A put and a batch of the same single write get different fingerprints.
 */
function keysAndValuesToHash(write: Command): unknown {
  if (write.kind === "operation" && write.operation.kind === "delete")
    return { deletes: [write.operation.range.start, write.operation.range.end] };
  return write.kind === "put"
    ? [write.key, write.value]
    : nativePutsOf(write).map(({ key, value }) => [key, value]);
}
