/**
 * Decides whether a write takes effect or repeats one that has taken effect before.
 *
 * A write, of one key or of many, can carry two kinds of ids. It is a repeat if either of them says so.
 *
 *   routed call   The number that a frontend gives to one client call and never reuses, however often it sends the
 *                 call. sessions.ts decides on it. It is remembered even if the request below is a repeat, because
 *                 the frontend may send the call again after the client has written something else under the pair.
 *   request       The pair (clientId, requestId) of a client. Clients reuse a pair for different writes, so it stands
 *                 for the last write under it, which a fingerprint of its keys and values identifies. The same write
 *                 again is a repeat. Any other write is a new one and takes its place.
 *
 *   log                        | why                                                | result
 *   [1/1 A, routed 7/1]        | new pair                                           | applied
 *   [1/1 B, routed 7/2]        | the last write under the pair was A, not B         | applied
 *   [1/1 A, routed 7/1]        | the frontend sends its first call again            | repeated
 *   [1/1 A, routed 7/3]        | a new call, and the last write under 1/1 was B     | applied
 *   [1/1 A, routed 7/4]        | the client sends its last write again              | repeated
 *   [1/1 B] then [1/1 A, 7/4]  | B is new; 7/4 was remembered when it was a repeat  | applied, repeated
 *
 * The last `capacity` pairs are remembered, in the order of the writes that took effect. A repeat does not count.
 * This follows from the log alone, so it is the same on every server (rule C3), as long as all have the same capacity.
 */
import { hash } from "node:crypto";
import { decodeUtf8OrNull } from "../../../base/byte-string.ts";
import { writesOf, type Command, type RequestId } from "../commands/command.ts";
import { FifoMap } from "./fifo-map.ts";
import { Sessions, type FrozenSessions } from "./sessions.ts";

/** The last write that took effect under a (clientId, requestId) pair. */
export interface RememberedRequest {
  /** The SHA-256 of the write's keys and values. */
  readonly fingerprint: string;
  /** The write's log index. */
  readonly index: number;
}

export class RetryWindow {
  /** The last write of each request, keyed by "clientId/requestId". */
  readonly #requests: FifoMap<RememberedRequest>;
  readonly sessions: Sessions;

  /** `capacity`: how many requests are remembered, and how many routed calls, at least 1. */
  constructor(capacity: number) {
    this.#requests = new FifoMap(capacity);
    this.sessions = new Sessions(capacity);
  }

  get capacity(): number {
    return this.#requests.capacity;
  }

  /** Returns whether the write equals the last one with its request id. If not, records it as the last. */
  repeatsRequest(index: number, write: Command): boolean {
    const { request } = write;
    if (request === null) return false;
    const name = formatRequestId(request);
    const fingerprint = fingerprintOf(write);
    if (this.#requests.get(name)?.fingerprint === fingerprint) return true;
    if (this.#matchesTextFingerprint(name, write)) return true;
    this.#requests.set(name, { fingerprint, index });
    return false;
  }

  /** Returns the same as `repeatsRequest`, but remembers nothing. */
  hasRequest(write: Command): boolean {
    const { request } = write;
    if (request === null) return false;
    const name = formatRequestId(request);
    return (
      this.#requests.get(name)?.fingerprint === fingerprintOf(write) ||
      this.#matchesTextFingerprint(name, write)
    );
  }

  /** Returns whether the write matches a legacy fingerprint, from the release that stored keys and values as text. */
  #matchesTextFingerprint(name: string, write: Command): boolean {
    const known = this.#requests.get(name)?.fingerprint;
    if (known?.startsWith(TEXT_FINGERPRINT_PREFIX) !== true) return false;
    const pairs = writesOf(write).map(({ key, value }) => [decodeUtf8OrNull(key), decodeUtf8OrNull(value)]);
    return known === textFingerprint(write.kind === "put" ? pairs[0] : pairs);
  }

  /** Returns a point-in-time copy for a snapshot. */
  freeze(): FrozenRetries {
    return { requests: this.#requests.entries(), ...this.sessions.freeze() };
  }

  /** Adds the next request of a snapshot. Returns false if it is there already or there is no space. */
  restoreRequest(name: string, last: RememberedRequest): boolean {
    return this.#requests.add(name, last);
  }
}

/** The content of a RetryWindow at one moment, oldest first. */
export interface FrozenRetries extends FrozenSessions {
  readonly requests: Iterable<readonly [name: string, last: RememberedRequest]>;
}

/** The prefix of legacy fingerprints, which hash text instead of bytes. They cannot be converted, because the writes are gone. */
export const TEXT_FINGERPRINT_PREFIX = "text:";

const FINGERPRINT_PATTERN = new RegExp(`^(${TEXT_FINGERPRINT_PREFIX})?[A-Za-z0-9_-]{43}$`);

export function isFingerprint(value: unknown): value is string {
  return typeof value === "string" && FINGERPRINT_PATTERN.test(value);
}

/** Returns a legacy fingerprint. `content` has the shape that `fingerprintInput` returns, with keys and values decoded as text. */
export function textFingerprint(content: unknown): string {
  return TEXT_FINGERPRINT_PREFIX + hash("sha256", JSON.stringify(content), "base64url");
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
 * Returns the keys and values to hash. A put hashes differently from a batch of one key. Only puts and batches carry a
 * request id.
 */
function fingerprintInput(write: Command): unknown {
  return write.kind === "put"
    ? [write.key, write.value]
    : writesOf(write).map(({ key, value }) => [key, value]);
}
