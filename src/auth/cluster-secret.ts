/**
 * A secret file in the state directory, which authenticates the cluster's processes on one machine to each other. CLI
 * commands that can read the file use it too, for example to create the first user or to restart a cluster without a
 * majority.
 *
 * The secret itself is never sent: while a server is down, another local user could listen on its port. Callers send a
 * proof instead, which is valid for one IP address and port, and only if the server was already listening when the
 * proof was made:
 *
 *   <time in ms>.<HMAC-SHA256 of the address and the time>
 *
 * Example: an impostor on port 9001 captures a proof made at time 1000. The real server starts to listen at 1500, so it
 * rejects a replay of that proof. Other servers reject it because their ports differ.
 *
 * A sender whose clock is behind would be refused by a server that has just started. That server calls its peers at
 * once, so a process dates its proofs no earlier than the newest valid proof that it has received.
 *
 * A secret that the operator configures on all members also works between machines. With that secret, a server also
 * accepts proofs made for its advertised addresses.
 */
import { createHmac, randomBytes, timingSafeEqual } from "node:crypto";
import {
  closeSync,
  constants,
  existsSync,
  fstatSync,
  fsyncSync,
  linkSync,
  openSync,
  readFileSync,
  rmSync,
  writeSync,
} from "node:fs";
import { describeError, errnoOf, RaftKvError } from "../base/errors.ts";
import { isLoopback } from "../base/loopback.ts";
import { isSocketPath } from "../net/grpc/tcp-socket.ts";
import { localhostToIpv4, splitAddress } from "../net/grpc/client/client-socket.ts";
import { parseClusterSecret } from "./secret-text.ts";

/** The minimum length in characters, so that a file left empty by a power failure is not accepted as a secret. */
export const MIN_SECRET_LENGTH = 32;

/** A proof from further ahead is not followed, so that one wrong clock cannot make all proofs valid for years. */
const MAX_CLOCK_DIFFERENCE_MS = 3_600_000;

/** When this process began to listen on each port, by `Date.now()` and by `performance.now()`. */
const listeningSinceByPort = new Map<number, { readonly dayMs: number; readonly steadyMs: number }>();

/** Returns the default path of the secret file. */
export function clusterSecretPath(stateDirectory: string): string {
  return `${stateDirectory}/secret`;
}

/** Creates the secret file unless it already exists. Throws RaftKvError "io" on failure. */
export function createClusterSecret(file: string, text = `${randomBytes(32).toString("hex")}\n`): void {
  if (existsSync(file)) return;
  const temporary = `${file}.${process.pid}.tmp`;
  try {
    // Remove a leftover file: in a container, an earlier process that crashed had the same pid.
    rmSync(temporary, { force: true });
    writeNewFile(temporary, text);
    try {
      // Publish the file with a hard link, which is atomic. If several servers start at once, one wins, and none reads
      // a partly written file.
      linkSync(temporary, file);
    } catch {
      // Some volumes do not support hard links, so write the file directly. Another server may then find it empty, and
      // will read it again later.
      writeNewFile(file, text);
    }
  } catch (error) {
    if (errnoOf(error) !== "EEXIST")
      throw new RaftKvError("io", `cannot create ${file}: ${describeError(error)}`);
  } finally {
    rmSync(temporary, { force: true });
  }
}

/** Creates, writes and syncs a file. Throws EEXIST if it already exists. If the write fails, the partial file is removed. */
function writeNewFile(path: string, text: string): void {
  const descriptor = openSync(path, "wx", 0o600);
  try {
    writeSync(descriptor, text);
    fsyncSync(descriptor);
  } catch (error) {
    rmSync(path, { force: true });
    throw error;
  } finally {
    closeSync(descriptor);
  }
}

/** Copies `source` to `file`. An existing `file` is left unchanged. Throws if the copy fails. */
export function copyClusterSecret(source: string, file: string): void {
  // Validate the file, because the path `source` comes from another process. An attacker could name a file with known
  // content, or a pipe that blocks the read.
  const descriptor = openSync(source, constants.O_RDONLY | constants.O_NONBLOCK);
  using cleanUp = new DisposableStack();
  cleanUp.defer(() => closeSync(descriptor));
  const stats = fstatSync(descriptor);
  const isPrivate = stats.isFile() && stats.uid === process.getuid?.() && (stats.mode & 0o077) === 0;
  const text = isPrivate && stats.size === 65 ? readFileSync(descriptor, "utf8") : "";
  if (!/^[0-9a-f]{64}\n$/.test(text)) {
    throw new RaftKvError(
      "failedPrecondition",
      `${source} is not a secret that a server of this user has created`,
    );
  }
  createClusterSecret(file, text);
}

/**
 * Records when this process began to listen on `port`. Proofs of the cluster secret that were made earlier are rejected
 * as replays.
 */
export function recordListenStart(port: number): void {
  listeningSinceByPort.set(port, { dayMs: Date.now(), steadyMs: performance.now() });
}

export type SecretProverAndVerifier = Pick<ClusterSecret, "proofFor" | "verifyProof"> & {
  readonly isGiven?: boolean;
};

interface ConfiguredSecret {
  /** Null if the secret is in the file. */
  readonly text: string | null;
  /** This member's advertised addresses, as "host:port". */
  readonly advertisedAddresses: readonly string[];
}

export class ClusterSecret {
  readonly #configuredSecret: ConfiguredSecret | null;
  readonly #path: string | null;
  #secret: string | null;
  #newestReceivedTimeMs = 0;
  /**
   * Caches the last result of `proofFor`. A frontend needs a proof for every write, and all proofs for one address
   * within one millisecond are identical.
   */
  #cachedProofOfSecret: {
    readonly address: string;
    readonly timeMs: number;
    readonly proof: string | null;
  } | null = null;

  /** `path` is the secret file, which need not exist yet, or null if no file is used. */
  constructor(path: string | null, given: ConfiguredSecret | null = null) {
    this.#configuredSecret = given;
    this.#secret = given?.text ?? null;
    this.#path = path;
  }

  /** Whether the operator gave the secret itself. A file that the operator names may hold a generated one. */
  get isGiven(): boolean {
    return typeof this.#configuredSecret?.text === "string";
  }

  /**
   * Returns an HMAC that proves knowledge of the secret to the process at `address` ("host:port"). Returns null if
   * there is no secret, or if the host is remote and the secret was generated for this machine only.
   */
  proofFor(address: string): string | null {
    const timeMs = Math.max(Date.now(), this.#newestReceivedTimeMs);
    if (this.#cachedProofOfSecret?.timeMs === timeMs && this.#cachedProofOfSecret.address === address)
      return this.#cachedProofOfSecret.proof;
    const { host, port } = splitAddress(localhostToIpv4(address));
    const key = this.#readSecret();
    const isValidForHost = this.#configuredSecret !== null || isLoopback(host) || isSocketPath(host);
    const proof = key !== null && isValidForHost ? computeHmacProof(key, host, port, timeMs) : null;
    this.#cachedProofOfSecret = { address, timeMs, proof };
    return proof;
  }

  /**
   * Returns whether the HMAC `proof` shows that the caller knows the secret. `ipAddress` and `port` are this process's
   * end of the connection. `listedAt` are the addresses that member lists give this member.
   */
  verifyProof(proof: string, ipAddress: string, port: number, listedAt: readonly string[] = []): boolean {
    const key = this.#readSecret();
    const [time = ""] = proof.split(".", 1);
    const since = listeningSinceByPort.get(port);
    if (key === null || since === undefined) return false;
    // Reject a proof made before this port began to listen. `since.dayMs` is the wall-clock time of that moment. If the
    // clock was set back afterwards, fresh proofs would look too old. So also compute the moment by the present clock,
    // and use the earlier value.
    const sinceByPresentClockMs = Math.floor(Date.now() - (performance.now() - since.steadyMs));
    const hasListened = Number(time) >= Math.min(since.dayMs, sinceByPresentClockMs);
    if (!hasListened) return false;
    // A socket that listens on "::" reports IPv4 addresses with the prefix "::ffff:".
    const host = ipAddress.replace(/^::ffff:/, "");
    const advertised = this.#configuredSecret?.advertisedAddresses.concat(listedAt).map(splitAddress) ?? [];
    const sent = Buffer.from(proof);
    const isValid = [{ host, port }, ...advertised].some((own) => {
      const expected = Buffer.from(computeHmacProof(key, own.host, own.port, Number(time)));
      return expected.length === sent.length && timingSafeEqual(expected, sent);
    });
    if (isValid && Number(time) <= Date.now() + MAX_CLOCK_DIFFERENCE_MS)
      this.#newestReceivedTimeMs = Math.max(this.#newestReceivedTimeMs, Number(time));
    return isValid;
  }

  /** Returns the secret, reading its file on first use. Returns null if the file is unreadable or too short. */
  #readSecret(): string | null {
    if (this.#secret !== null || this.#path === null) return this.#secret;
    // A frontend on another machine never gets the file, and a failed read is slow.
    if (!existsSync(this.#path)) return null;
    try {
      const text = parseClusterSecret(readFileSync(this.#path));
      if (text.length >= MIN_SECRET_LENGTH) this.#secret = text;
    } catch {
      // The file is unreadable if a command runs as another user, or if a frontend starts before its servers have
      // created it. Neither is an error.
    }
    return this.#secret;
  }
}

function computeHmacProof(key: string, host: string, port: number, timeMs: number): string {
  // Omit the host for 127.0.0.1 as release 0.8 does, so that proofs stay valid during a rolling upgrade.
  const address = host === "127.0.0.1" ? port : `${host} ${port}`;
  return `${timeMs}.${createHmac("sha256", key).update(`${address} ${timeMs}`).digest("hex")}`;
}
