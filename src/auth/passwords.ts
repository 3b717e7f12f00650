/**
 * Hashes and verifies passwords. A hash deliberately takes about 60 ms of CPU, so only one runs at a time, off the main
 * thread.
 *
 * Client addresses are served round-robin. After a wrong password, the next attempt for that user from that address
 * waits a second. A verified password is cached as a fast HMAC, whose key never leaves this process.
 *
 * Example: 1,000 clients that log in at once with the same user and password share one slow hash. If address A has
 * queued 500 guesses, a login from address B waits for one of them, not for all 500.
 */
import { declarePendingWork } from "../base/process/pending-work.ts";
import { createHmac } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { bcryptCost } from "../engine/kv/auth/password-hash.ts";
import { pause, type Clock } from "../base/clock.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";

/**
 * The same work factor as etcd's default. Passwords use bcrypt, etcd's only hash, so that they still work if the data
 * moves to etcd.
 */
export const DEFAULT_BCRYPT_COST = 10;
/** bcrypt ignores the bytes of a password beyond this length. */
const MAX_BCRYPT_PASSWORD_BYTES = 72;
/** OWASP's recommended parameters, for passwords too long for bcrypt. */
const ARGON2_OPTIONS = { algorithm: "argon2id", memoryCost: 19_456, timeCost: 2 } as const;

/**
 * A dummy bcrypt salt and digest. If a login names an unknown user, its password is compared with this hash, so that
 * timing does not reveal whether a user exists.
 */
const DUMMY_HASH_FOR_UNKNOWN_USER = "/bzvZMrClYFE5PReJmsbCO.924vh9Vdy.oAYF.9JKIzGuG57WYrna";

/** The delay after a wrong password before the next attempt for the same user and address. */
const FAILED_LOGIN_DELAY_MS = 1000;
/**
 * Limits on queued password hashes, per client address and in total. They are high because they only have to bound
 * memory use. Client deadlines limit the waiting time.
 */
const MAX_QUEUED_HASHES_PER_ADDRESS = 10_000;
const MAX_QUEUED_HASHES = 50_000;
/** The limit on queued login attempts for one user from one address. */
const MAX_QUEUED_LOGINS_PER_USER_AND_IP = 5;
/**
 * If logins for one user are waiting from this many client addresses, the cache of verified passwords is bypassed, and
 * every password is checked with the slow hash. Guesses are throttled only per address, so an attacker with many
 * addresses could use the cache to test guesses quickly.
 */
const MIN_IPS_TO_BYPASS_PASSWORD_CACHE = 10;
const MAX_CACHED_PASSWORDS = 10_000;

/** A set of named, bounded task queues. The tasks in one queue run one at a time. */
class KeyedTaskQueues {
  readonly #maxTasksPerKey: number;
  readonly #queues = new Map<string, { length: number; last: Promise<unknown> }>();

  constructor(capacity: number) {
    this.#maxTasksPerKey = capacity;
  }

  /** The number of queues that are not empty. */
  get size(): number {
    return this.#queues.size;
  }

  /** Throws GrpcError if the queue is full. */
  checkCapacity(name: string): void {
    if (this.#queues.get(name)?.length === this.#maxTasksPerKey) throw etcdError("too many requests");
  }

  /** Runs `task` after the earlier tasks in the queue `name`. Rejects with GrpcError if that queue is full. */
  async run<R>(name: string, task: () => Promise<R>): Promise<R> {
    this.checkCapacity(name);
    const queue = this.#queues.getOrInsert(name, { length: 0, last: Promise.resolve() });
    const result = queue.last.then(task, task);
    queue.last = result;
    queue.length += 1;
    try {
      return await result;
    } finally {
      queue.length -= 1;
      if (queue.length === 0) this.#queues.delete(name);
    }
  }
}

/** The call of a client that logs in. */
interface LoginCall {
  readonly isOver: boolean;
}

interface InFlightPasswordCheck {
  readonly result: Promise<boolean>;
  readonly logins: LoginCall[];
}

const LOGIN_CANCELLED_ERROR = new GrpcError(STATUS.cancelled, "the call was cancelled");

export class PasswordService {
  readonly #clock: Clock;
  readonly #hmacKeyForCache: string;
  readonly #bcryptCost: number;
  /** Queued login attempts, by user and then by client address. */
  readonly #loginQueuesByUser = new Map<ByteString, KeyedTaskQueues>();
  readonly #hashQueuesByAddress = new KeyedTaskQueues(MAX_QUEUED_HASHES_PER_ADDRESS);
  /** Holds at most one hashing task per client address, so the addresses take turns. */
  readonly #globalHashQueue = new KeyedTaskQueues(MAX_QUEUED_HASHES);
  #queuedHashCount = 0;
  /** The cache of verified passwords: maps a stored password hash to a fast HMAC of the password. */
  readonly #verifiedPasswords = new Map<string, string>();
  /** In-flight password checks. Concurrent logins with the same user and password share one. */
  readonly #inFlightChecks = new Map<string, InFlightPasswordCheck>();

  /** `processKey` is a random HMAC key for the password cache. `cost` is the bcrypt cost of new hashes, from 4 to 31. */
  constructor(clock: Clock, processKey: string, cost: number = DEFAULT_BCRYPT_COST) {
    this.#bcryptCost = cost;
    this.#clock = clock;
    this.#hmacKeyForCache = processKey;
    declarePendingWork(
      "pending checks of passwords",
      () => this.#queuedHashCount + this.#inFlightChecks.size,
    );
  }

  /** Hashes a new password. Rejects with GrpcError if the queue is full. */
  hash(password: ByteString): Promise<string> {
    const algorithm =
      password.length > MAX_BCRYPT_PASSWORD_BYTES
        ? ARGON2_OPTIONS
        : ({ algorithm: "bcrypt", cost: this.#bcryptCost } as const);
    return this.#enqueueHash("", () => Bun.password.hash(Buffer.from(password, "latin1"), algorithm));
  }

  /**
   * Verifies a password from the client at `address`. `hash` is null if the user is unknown or has no password. Rejects
   * with GrpcError if the queue is full, or if `login` ends while queued.
   */
  async verifyPassword(
    user: ByteString,
    password: ByteString,
    hash: string | null,
    address: string,
    login: LoginCall = { isOver: false },
  ): Promise<boolean> {
    const attempts = this.#loginQueuesByUser.get(user);
    // Check the attempt limit before the password cache. Otherwise a client over the limit could keep guessing, because
    // a correct guess would still succeed through the cache.
    attempts?.checkCapacity(address);
    const mayBeFast = hash !== null && (attempts?.size ?? 0) < MIN_IPS_TO_BYPASS_PASSWORD_CACHE;
    const fast = createHmac("sha256", this.#hmacKeyForCache).update(password, "latin1").digest("hex");
    if (mayBeFast && this.#verifiedPasswords.get(hash) === fast) return true;
    const name = `${fast} ${hash} ${user}`;
    let check = this.#inFlightChecks.get(name);
    if (check === undefined) {
      const logins: LoginCall[] = [];
      // A cancelled login skips the slow hash, but still incurs FAILED_LOGIN_DELAY_MS. A correct password that is
      // cached succeeds at once, so an attacker knows that a slow login is a wrong guess. If cancelling avoided the
      // delay, the attacker could guess at full speed.
      const verify = (): Promise<boolean> => {
        if (logins.some(({ isOver }) => !isOver))
          return passwordMatchesHash(password, hash, this.#bcryptCost);
        stopSharing();
        return Promise.reject(LOGIN_CANCELLED_ERROR);
      };
      const stopSharing = (): void => {
        if (this.#inFlightChecks.get(name)?.logins === logins) this.#inFlightChecks.delete(name);
      };
      check = { logins, result: this.#verifyWithThrottling(user, address, verify).finally(stopSharing) };
      this.#inFlightChecks.set(name, check);
    }
    check.logins.push(login);
    const isCorrect = await check.result;
    if (isCorrect && hash !== null) {
      if (this.#verifiedPasswords.size >= MAX_CACHED_PASSWORDS) this.#verifiedPasswords.clear();
      this.#verifiedPasswords.set(hash, fast);
    }
    return isCorrect;
  }

  /** Queues `verify` behind earlier attempts for this user and address, with a delay after each failure. */
  #verifyWithThrottling(user: ByteString, address: string, verify: () => Promise<boolean>): Promise<boolean> {
    const attempts =
      this.#loginQueuesByUser.get(user) ?? new KeyedTaskQueues(MAX_QUEUED_LOGINS_PER_USER_AND_IP);
    this.#loginQueuesByUser.set(user, attempts);
    return new Promise((resolve) => {
      const attempt = async (): Promise<void> => {
        const check = this.#enqueueHash(address, verify);
        resolve(check);
        if (!(await check.catch(() => false))) await pause(this.#clock, FAILED_LOGIN_DELAY_MS);
      };
      void attempts.run(address, attempt).finally(() => {
        if (attempts.size === 0) this.#loginQueuesByUser.delete(user);
      });
    });
  }

  async #enqueueHash<R>(address: string, hash: () => Promise<R>): Promise<R> {
    if (this.#queuedHashCount >= MAX_QUEUED_HASHES) throw etcdError("too many requests");
    this.#queuedHashCount += 1;
    try {
      return await this.#hashQueuesByAddress.run(address, () => this.#globalHashQueue.run("", hash));
    } finally {
      this.#queuedHashCount -= 1;
    }
  }
}

async function passwordMatchesHash(
  password: ByteString,
  hash: string | null,
  cost: number,
): Promise<boolean> {
  const checked = hash ?? `$2b$${String(cost).padStart(2, "0")}$${DUMMY_HASH_FOR_UNKNOWN_USER}`;
  // Bun throws on an empty password, so hash a placeholder. An empty password never matches.
  const given = Buffer.from(password === "" ? "\0" : password, "latin1");
  // bcrypt takes at most 72 bytes. Older releases of etcd truncated a longer password, whereas Bun shortens it by
  // hashing it first. Truncate it here, so that etcd's hashes match.
  const length = bcryptCost(checked) === null ? given.length : MAX_BCRYPT_PASSWORD_BYTES;
  // Treat a malformed hash, on which Bun throws, as a mismatch. Data imported from etcd can contain such hashes.
  const isSame = await Bun.password.verify(given.subarray(0, length), checked).catch(() => false);
  return isSame && hash !== null && password !== "";
}
