/**
 * Hashes and checks passwords. That takes a processor core for some 60 ms, on purpose: so the hashes are worth little to a thief. One is
 * computed at a time, outside of the main thread, so that the server has time for other things.
 *
 * After a wrong password, the next attempt for the same user from the same address waits for a second. Addresses take turns at the slow
 * hash. A password that was correct before is recognised by a fast hash, with a key that never leaves this process. So neither guesses
 * from other addresses nor a thousand clients that connect at once keep a user out.
 */
import { createHmac } from "node:crypto";
import type { ByteString } from "../base/byte-string.ts";
import { bcryptCost } from "../engine/kv/auth/password-hash.ts";
import { pause, type Clock } from "../base/clock.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";

/** As in etcd, which can check no other hash than bcrypt. */
export const DEFAULT_BCRYPT_COST = 10;
/** bcrypt ignores further bytes. */
const MAX_BCRYPT_BYTES = 72;
/** For longer passwords, as OWASP recommends. Release 0.1 used it for all. */
const ARGON2 = { algorithm: "argon2id", memoryCost: 19_456, timeCost: 2 } as const;

/** For users that do not exist: their passwords are wrong after the same time as others. A salt and a digest. */
const NO_PASSWORD = "/bzvZMrClYFE5PReJmsbCO.924vh9Vdy.oAYF.9JKIzGuG57WYrna";

/** Between two attempts for a user, if the first one was wrong. */
const PAUSE_MS = 1000;
/** Slow hashes that may wait, for one address and for all. They limit only the memory: each client decides how long it waits. */
const MAX_HASHES_OF_ADDRESS = 10_000;
const MAX_HASHES = 50_000;
/** For one user from one address, a pause apart. */
const MAX_ATTEMPTS = 5;
/** With attempts for a user from this many addresses, the fast hash is not used: one machine can have millions of addresses. */
const MAX_GUESSING_ADDRESSES = 10;
const MAX_KNOWN = 10_000;

/** A bounded queue for each name. The tasks of a queue run one after the other. */
class Queues {
  readonly #capacity: number;
  readonly #queues = new Map<string, { length: number; last: Promise<unknown> }>();

  constructor(capacity: number) {
    this.#capacity = capacity;
  }

  /** The number of queues that are not empty. */
  get size(): number {
    return this.#queues.size;
  }

  /** Throws GrpcError if the queue is full. */
  checkRoom(name: string): void {
    if (this.#queues.get(name)?.length === this.#capacity) throw etcdError("too many requests");
  }

  /** Rejects with GrpcError if the queue is full. */
  async run<R>(name: string, task: () => Promise<R>): Promise<R> {
    this.checkRoom(name);
    const queue = this.#queues.get(name) ?? { length: 0, last: Promise.resolve() };
    this.#queues.set(name, queue);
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
interface Login {
  readonly isOver: boolean;
}

interface Check {
  readonly result: Promise<boolean>;
  readonly logins: Login[];
}

const GIVEN_UP = new GrpcError(STATUS.cancelled, "the call was cancelled");

/** The slow hash. The simulator has one that takes no real time. */
export interface PasswordHasher {
  hash(password: Buffer, algorithm: Parameters<typeof Bun.password.hash>[1]): Promise<string>;
  verify(password: Buffer, hash: string): Promise<boolean>;
}

export class Passwords {
  readonly #hasher: PasswordHasher;
  readonly #clock: Clock;
  readonly #processKey: string;
  readonly #cost: number;
  /** By user, then by address. */
  readonly #attempts = new Map<ByteString, Queues>();
  readonly #hashesOfAddress = new Queues(MAX_HASHES_OF_ADDRESS);
  /** One queue, with the next hash of each address. */
  readonly #hashes = new Queues(MAX_HASHES);
  #waitingHashes = 0;
  /** Fast hashes of passwords that were correct, by the slow one. */
  readonly #known = new Map<string, string>();
  /** Checks that have not ended. Clients with the same password share one. */
  readonly #checks = new Map<string, Check>();

  /** `processKey` is random. `cost` is that of new bcrypt hashes, from 4 to 31. */
  constructor(
    clock: Clock,
    processKey: string,
    cost: number = DEFAULT_BCRYPT_COST,
    hasher: PasswordHasher = Bun.password,
  ) {
    this.#hasher = hasher;
    this.#cost = cost;
    this.#clock = clock;
    this.#processKey = processKey;
  }

  /** Rejects with GrpcError if too many others wait. */
  hash(password: ByteString): Promise<string> {
    const algorithm =
      password.length > MAX_BCRYPT_BYTES ? ARGON2 : ({ algorithm: "bcrypt", cost: this.#cost } as const);
    return this.#inTurn("", () => this.#hasher.hash(Buffer.from(password, "latin1"), algorithm));
  }

  /**
   * `hash` null: the user does not exist, or has no password. `address` is that of the client. Rejects with GrpcError if too many others
   * wait, or if `login` is over before its turn.
   */
  async isCorrect(
    user: ByteString,
    password: ByteString,
    hash: string | null,
    address: string,
    login: Login = { isOver: false },
  ): Promise<boolean> {
    const attempts = this.#attempts.get(user);
    // Before the fast hash: if only wrong passwords were refused, each refusal would answer a guess.
    attempts?.checkRoom(address);
    const mayBeFast = hash !== null && (attempts?.size ?? 0) < MAX_GUESSING_ADDRESSES;
    const fast = createHmac("sha256", this.#processKey).update(password, "latin1").digest("hex");
    if (mayBeFast && this.#known.get(hash) === fast) return true;
    const name = `${fast} ${hash} ${user}`;
    let check = this.#checks.get(name);
    if (check === undefined) {
      const logins: Login[] = [];
      // The pause follows a skipped hash, too: the client has learnt that the fast hash does not match.
      const verify = (): Promise<boolean> =>
        logins.every(({ isOver }) => isOver)
          ? Promise.reject(GIVEN_UP)
          : matches(this.#hasher, password, hash, this.#cost);
      check = { logins, result: this.#check(user, address, verify).finally(() => this.#checks.delete(name)) };
      this.#checks.set(name, check);
    }
    check.logins.push(login);
    const isCorrect = await check.result;
    if (isCorrect && hash !== null) {
      if (this.#known.size >= MAX_KNOWN) this.#known.clear();
      this.#known.set(hash, fast);
    }
    return isCorrect;
  }

  /** Waits until the attempts before have ended, and for a pause after each wrong one. */
  #check(user: ByteString, address: string, verify: () => Promise<boolean>): Promise<boolean> {
    const attempts = this.#attempts.get(user) ?? new Queues(MAX_ATTEMPTS);
    this.#attempts.set(user, attempts);
    return new Promise((resolve) => {
      const attempt = async (): Promise<void> => {
        const check = this.#inTurn(address, verify);
        resolve(check);
        if (!(await check.catch(() => false))) await pause(this.#clock, PAUSE_MS);
      };
      void attempts.run(address, attempt).finally(() => {
        if (attempts.size === 0) this.#attempts.delete(user);
      });
    });
  }

  async #inTurn<R>(address: string, hash: () => Promise<R>): Promise<R> {
    if (this.#waitingHashes >= MAX_HASHES) throw etcdError("too many requests");
    this.#waitingHashes += 1;
    try {
      return await this.#hashesOfAddress.run(address, () => this.#hashes.run("", hash));
    } finally {
      this.#waitingHashes -= 1;
    }
  }
}

async function matches(
  hasher: PasswordHasher,
  password: ByteString,
  hash: string | null,
  cost: number,
): Promise<boolean> {
  const checked = hash ?? `$2b$${String(cost).padStart(2, "0")}$${NO_PASSWORD}`;
  // Bun refuses an empty password. No user has one.
  const given = Buffer.from(password === "" ? "\0" : password, "latin1");
  // Older releases of etcd hashed the beginning of a long password. Bun would check a digest of it instead.
  const length = bcryptCost(checked) === null ? given.length : MAX_BCRYPT_BYTES;
  // Bun rejects a malformed hash, which a database of etcd can contain.
  const isSame = await hasher.verify(given.subarray(0, length), checked).catch(() => false);
  return isSame && hash !== null && password !== "";
}
