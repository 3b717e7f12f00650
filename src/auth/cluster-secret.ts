/**
 * A secret file in the state directory, with which processes on one machine prove that they belong to the cluster. So do commands
 * of somebody who can read it: that is how the first user is created, and how a cluster without a majority is restarted.
 *
 * The secret itself is never sent. While a server is down, another user of the machine could listen on its port, and would get
 * it. A proof is only for one IP address and port, and only for a server that has been listening since before the proof was made:
 *
 *   <time in ms>.<HMAC-SHA256 of the address and the time>
 *
 * A secret that the operator gives to all members also counts between machines. Its proof is for the address that the server advertises.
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
import { describeError, RaftKvError } from "../base/errors.ts";
import { isLoopback } from "../base/loopback.ts";
import { isSocketPath } from "../net/grpc/tcp-socket.ts";
import { pinnedAddress, splitAddress } from "../net/grpc/client/client-socket.ts";
import { clusterSecretIn } from "./secret-text.ts";

/** In characters. An empty file, as a power failure may leave it, proves nothing. */
export const MIN_SECRET_LENGTH = 32;

/** By port: the values of `Date.now()` and `performance.now()`. */
const listeningSince = new Map<number, { readonly dayMs: number; readonly steadyMs: number }>();

/** Returns where the secret is, if nobody says otherwise. */
export function clusterSecretPath(stateDirectory: string): string {
  return `${stateDirectory}/secret`;
}

/** Creates the file, unless it exists. Throws RaftKvError "io". */
export function createClusterSecret(file: string, text = `${randomBytes(32).toString("hex")}\n`): void {
  if (existsSync(file)) return;
  const temporary = `${file}.${process.pid}.tmp`;
  try {
    // In a container, a process that was killed here had the same pid.
    rmSync(temporary, { force: true });
    writeNewFile(temporary, text);
    try {
      // Several servers may start at the same time. Only one of them creates the file, and the others never see a part of it.
      linkSync(temporary, file);
    } catch {
      // Some volumes have no hard links. There another server may find the file empty, and reads it again later.
      writeNewFile(file, text);
    }
  } catch (error) {
    if (!hasCode(error, "EEXIST"))
      throw new RaftKvError("io", `cannot create ${file}: ${describeError(error)}`);
  } finally {
    rmSync(temporary, { force: true });
  }
}

/** Throws EEXIST if the file exists. Leaves no file after another error. */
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

/** Creates `file` as a copy of `source`, unless it exists. Throws if that fails. */
export function copyClusterSecret(source: string, file: string): void {
  // Another process names the source. An impostor would name a file whose content it knows, or a pipe that blocks.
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

/** Notes that this process has begun to listen on the port. */
export function listensOn(port: number): void {
  listeningSince.set(port, { dayMs: Date.now(), steadyMs: performance.now() });
}

export type SecretProofs = Pick<ClusterSecret, "proofFor" | "isProven"> & { readonly isGiven?: boolean };

interface GivenSecret {
  readonly text: string;
  /** Where the other members call this one, "host:port". */
  readonly addresses: readonly string[];
}

export class ClusterSecret {
  readonly #given: GivenSecret | null;
  readonly #path: string | null;
  #secret: string | null;
  /** A frontend needs a proof for each write, and those of one millisecond are the same. */
  #last: { readonly address: string; readonly timeMs: number; readonly proof: string | null } | null = null;

  /** The file may be created later. null: there is none. */
  constructor(path: string | null, given: GivenSecret | null = null) {
    this.#given = given;
    this.#secret = given?.text ?? null;
    this.#path = path;
  }

  /** Whether it also counts between machines. */
  get isGiven(): boolean {
    return this.#given !== null;
  }

  /** Returns a proof for the process at `address`, "host:port"; null: there is no secret, or it does not count at that machine. */
  proofFor(address: string): string | null {
    const timeMs = Date.now();
    if (this.#last?.timeMs === timeMs && this.#last.address === address) return this.#last.proof;
    const { host, port } = splitAddress(pinnedAddress(address));
    const key = this.#read();
    if (key === null) return null;
    const counts = this.isGiven || isLoopback(host) || isSocketPath(host);
    const proof = counts ? proofAt(key, host, port, timeMs) : null;
    this.#last = { address, timeMs, proof };
    return proof;
  }

  /** Checks a proof that came in at this local address. */
  isProven(proof: string, ipAddress: string, port: number): boolean {
    const key = this.#read();
    const [time = ""] = proof.split(".", 1);
    const since = listeningSince.get(port);
    if (key === null || since === undefined) return false;
    // The clock of the machine may have been set since then, before or after the proof was made.
    const sinceByPresentClockMs = Math.floor(Date.now() - (performance.now() - since.steadyMs));
    const hasListened = Number(time) >= Math.min(since.dayMs, sinceByPresentClockMs);
    if (!hasListened) return false;
    // A port on "::" reports IPv4 addresses in this form.
    const host = ipAddress.replace(/^::ffff:/, "");
    const advertised = this.#given?.addresses.map(splitAddress) ?? [];
    const sent = Buffer.from(proof);
    return [{ host, port }, ...advertised].some((own) => {
      const expected = Buffer.from(proofAt(key, own.host, own.port, Number(time)));
      return expected.length === sent.length && timingSafeEqual(expected, sent);
    });
  }

  /** Returns null if the file cannot be read, or has no secret. */
  #read(): string | null {
    if (this.#secret !== null || this.#path === null) return this.#secret;
    try {
      const text = clusterSecretIn(readFileSync(this.#path));
      if (text.length >= MIN_SECRET_LENGTH) this.#secret = text;
    } catch {
      // A command of another user may not read it, and a frontend may be there before its servers.
    }
    return this.#secret;
  }
}

function proofAt(key: string, host: string, port: number, timeMs: number): string {
  // Earlier versions name no host, and must be understood during an upgrade.
  const address = host === "127.0.0.1" ? port : `${host} ${port}`;
  return `${timeMs}.${createHmac("sha256", key).update(`${address} ${timeMs}`).digest("hex")}`;
}

function hasCode(error: unknown, code: string): boolean {
  return error instanceof Error && "code" in error && error.code === code;
}
