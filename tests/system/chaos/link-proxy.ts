/**
 * A TCP proxy between two servers that can delay, limit or lose bytes. Each direction has its own treatment, which
 * applies to existing connections and to new ones:
 *
 *   pass       deliver bytes at once
 *   hold       deliver nothing for now, like a short network failure: TCP sends the bytes again afterwards
 *   swallow    lose the bytes, like a long network failure: the connection is reset when the treatment ends
 *   delay      deliver each byte some time later
 *   throttle   deliver only so many bytes per second
 *
 * A closed connection is treated like a byte: the other side learns of it in order, and not during hold or swallow.
 */
import { connect, createServer, type AddressInfo, type Server, type Socket } from "node:net";

export type Treatment =
  | { readonly kind: "pass" | "hold" | "swallow" }
  | { readonly kind: "delay"; readonly delayMs: number }
  | { readonly kind: "throttle"; readonly bytesPerSecond: number };

export const PASS: Treatment = { kind: "pass" };

/** "forward" is from the server that opened the connection to the other one. */
export type Direction = "forward" | "backward";

const HOST = "127.0.0.1";
/** How often delayed bytes are checked. */
const STEP_MS = 5;
/** When this much is waiting, reading stops, and the sender has to wait as with any slow network. */
const MAX_HELD_BYTES = 4 * 1024 * 1024;

export class LinkProxy {
  readonly #server: Server;
  readonly #targetPort: number;
  readonly #treatments: Record<Direction, Treatment> = { forward: PASS, backward: PASS };
  readonly #connections = new Set<Connection>();

  private constructor(server: Server, targetPort: number) {
    this.#server = server;
    this.#targetPort = targetPort;
    server.on("connection", (socket) => this.#accept(socket));
  }

  /** Creates a proxy on a free port that connects to another port of this machine. */
  static async to(targetPort: number): Promise<LinkProxy> {
    const server = createServer();
    const listening = Promise.withResolvers<void>();
    server.once("error", listening.reject);
    server.listen(0, HOST, listening.resolve);
    await listening.promise;
    return new LinkProxy(server, targetPort);
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  treat(direction: Direction, treatment: Treatment): void {
    this.#treatments[direction] = treatment;
    for (const connection of this.#connections) connection.treat(direction, treatment);
  }

  /** Resets every connection, like a restarted router. */
  reset(): void {
    for (const connection of this.#connections) connection.reset();
  }

  /** Resolves when the port is free. */
  async close(): Promise<void> {
    const closed = Promise.withResolvers<void>();
    this.#server.close(() => closed.resolve());
    this.reset();
    await closed.promise;
  }

  #accept(socket: Socket): void {
    const connection = new Connection(socket, connect(this.#targetPort, HOST), () =>
      this.#connections.delete(connection),
    );
    this.#connections.add(connection);
    connection.treat("forward", this.#treatments.forward);
    connection.treat("backward", this.#treatments.backward);
  }
}

class Connection {
  readonly #sockets: readonly [Socket, Socket];
  readonly #pipes: Readonly<Record<Direction, Pipe>>;

  constructor(client: Socket, target: Socket, ended: () => void) {
    this.#sockets = [client, target];
    const reset = (): void => this.reset();
    this.#pipes = { forward: new Pipe(client, target, reset), backward: new Pipe(target, client, reset) };
    let open = 2;
    for (const socket of this.#sockets) {
      socket.setNoDelay(true);
      socket.on("close", () => {
        open -= 1;
        if (open === 0) ended();
      });
    }
  }

  treat(direction: Direction, treatment: Treatment): void {
    this.#pipes[direction].treat(treatment);
  }

  reset(): void {
    for (const socket of this.#sockets) socket.resetAndDestroy();
  }
}

interface Held {
  readonly bytes: Buffer;
  readonly sinceMs: number;
}

/** One direction of a connection. */
class Pipe {
  readonly #source: Socket;
  readonly #target: Socket;
  readonly #reset: () => void;
  #treatment: Treatment = PASS;
  /** Bytes that were not delivered yet, in order. */
  readonly #held: Held[] = [];
  #heldBytes = 0;
  /** Some bytes were lost, so that this connection cannot continue. */
  #hasGap = false;
  #sourceClosed = false;
  /** How many bytes may be delivered now. Only for "throttle". */
  #allowance = 0;
  #lastPumpMs = performance.now();
  #timer: NodeJS.Timeout | null = null;

  constructor(source: Socket, target: Socket, reset: () => void) {
    this.#source = source;
    this.#target = target;
    this.#reset = reset;
    source.on("data", (bytes: Buffer) => this.#take(bytes));
    source.on("error", () => {}); // "close" follows.
    source.on("close", () => {
      this.#sourceClosed = true;
      this.#pump();
    });
    target.on("drain", () => this.#pump());
    target.on("close", () => this.#clear());
  }

  treat(treatment: Treatment): void {
    this.#treatment = treatment;
    if (this.#hasGap && treatment.kind !== "swallow") this.#reset();
    else this.#pump();
  }

  #take(bytes: Buffer): void {
    if (this.#treatment.kind === "swallow") {
      this.#hasGap = true;
      return;
    }
    this.#held.push({ bytes, sinceMs: performance.now() });
    this.#heldBytes += bytes.length;
    if (this.#heldBytes > MAX_HELD_BYTES) this.#source.pause();
    this.#pump();
  }

  /** Delivers all bytes that are due. */
  #pump(): void {
    const nowMs = performance.now();
    if (this.#treatment.kind === "throttle") {
      const { bytesPerSecond } = this.#treatment;
      const earned = ((nowMs - this.#lastPumpMs) / 1000) * bytesPerSecond;
      this.#allowance = Math.min(this.#allowance + earned, bytesPerSecond / 10 + 1);
    }
    this.#lastPumpMs = nowMs;
    while (!this.#target.writableNeedDrain) {
      const [first] = this.#held;
      if (first === undefined) break;
      const length = this.#due(first, nowMs);
      if (length === 0) break;
      this.#deliver(first, length);
    }
    if (this.#heldBytes <= MAX_HELD_BYTES && this.#source.isPaused()) this.#source.resume();
    const { kind } = this.#treatment;
    if (this.#sourceClosed && this.#held.length === 0 && kind !== "hold" && kind !== "swallow") {
      this.#target.destroy();
    }
    if (this.#held.length > 0 && (kind === "delay" || kind === "throttle")) {
      this.#timer ??= setTimeout(() => {
        this.#timer = null;
        this.#pump();
      }, STEP_MS);
    }
  }

  /** Returns how many of the bytes may be delivered now. */
  #due({ bytes, sinceMs }: Held, nowMs: number): number {
    switch (this.#treatment.kind) {
      case "pass":
        return bytes.length;
      case "delay":
        return nowMs - sinceMs >= this.#treatment.delayMs ? bytes.length : 0;
      case "throttle":
        return Math.min(bytes.length, Math.floor(this.#allowance));
      case "hold":
      case "swallow":
        return 0;
    }
  }

  #deliver({ bytes, sinceMs }: Held, length: number): void {
    this.#target.write(bytes.subarray(0, length));
    this.#heldBytes -= length;
    if (this.#treatment.kind === "throttle") this.#allowance -= length;
    if (length === bytes.length) this.#held.shift();
    else this.#held[0] = { bytes: bytes.subarray(length), sinceMs };
  }

  #clear(): void {
    if (this.#timer !== null) clearTimeout(this.#timer);
    this.#timer = null;
    this.#held.length = 0;
    this.#heldBytes = 0;
  }
}
