/**
 * One end of a simulated TCP connection, with the methods of Bun's `Socket` that net/grpc/tcp-socket.ts uses. Bytes
 * arrive once and in order, or not at all. Reads may join or split writes, and a peer that does not read blocks them.
 */
import type { Socket, SocketHandler } from "bun";
import { backoffMs, type Backoff } from "../../../base/backoff.ts";
import type { SimEnvironment } from "../../environment.ts";
import type { SimProcess } from "../process.ts";
import type { SimDns } from "./address-plan.ts";

/** The possible sizes of the kernel's buffers for one direction. The small one makes short messages meet backpressure. */
const BUFFER_BYTES_CHOICES = [2048, 256 * 1024, 256 * 1024] as const;
const SPLIT_WRITE_CHANCE = 0.02;
const RETRANSMIT_BACKOFF: Backoff = { firstMs: 200, maxMs: 120_000 };

/** What travels over a connection. "open" is the handshake, "end" a FIN, and "reset" an RST. */
type Segment = Buffer | "open" | "end" | "reset";

/** The parts of `TcpNetwork` that a socket uses. */
export interface SocketNetwork {
  readonly environment: SimEnvironment;
  readonly simDns: SimDns;
  latencyUs(sender: SimSocket): number;
  dropsPackets(sender: SimSocket): boolean;
}

/** The parts of `HostProcess` that a socket uses. */
interface SocketOwner extends SimProcess {
  readonly host: string;
  readonly network: SocketNetwork;
  readonly sockets: Set<SimSocket>;
}

export class SimSocket {
  /** Production code keeps its `TcpSocket` here. */
  data: unknown;
  readonly process: SocketOwner;
  readonly localAddress: string;
  readonly localPort: number;
  readonly openedAtUs: number;
  peer: SimSocket = this;
  isClosed = false;
  /** How many bytes may be written before the peer has to read. */
  bufferBytes: number;
  /** How many bytes of the last write did not fit into the buffers, if the peer has read nothing since. */
  refusedBytes = 0;
  readonly #handler: SocketHandler<unknown>;
  readonly #inTransit: { readonly segment: Segment; readonly dueUs: number }[] = [];
  readonly #received: Segment[] = [];
  #unreadBytes = 0;
  #isReadingPaused = false;
  #hasSentEnd = false;
  #hasReceivedEnd = false;
  #retransmitCount = 0;
  /** Identifies the latest scheduled delivery. Earlier ones do nothing. */
  #deliveryNumber = 0;

  constructor(process: SocketOwner, port: number, handler: SocketHandler<unknown>, data: unknown) {
    const { simDns, environment } = process.network;
    this.process = process;
    this.localAddress = simDns.ipOf(process.host);
    this.localPort = port;
    this.openedAtUs = environment.timeline.nowUs;
    this.#handler = handler;
    this.data = data;
    this.bufferBytes = environment.random.pick(BUFFER_BYTES_CHOICES);
    process.sockets.add(this);
  }

  get remoteAddress(): string {
    return this.peer.localAddress;
  }

  get remotePort(): number {
    return this.peer.localPort;
  }

  /** False once the process has closed the socket or its sending side, also if the peer has not learned of that yet. */
  get canSend(): boolean {
    return !this.isClosed && !this.#hasSentEnd;
  }

  /** Completes the handshake of this accepted socket with the `client`, whose SYN has arrived. */
  accept(client: SimSocket): void {
    this.peer = client;
    client.peer = this;
    this.#send("open");
    this.#receive(["open"]);
  }

  setNoDelay(): void {}

  setKeepAlive(): void {}

  /** Returns how many bytes the kernel has accepted, or -1 if the socket is closed. */
  write(bytes: Uint8Array, offset: number, byteLength: number): number {
    if (!this.canSend) return -1;
    const { random } = this.process.network.environment;
    const freeBytes = Math.max(0, this.bufferBytes - this.#unreadBytes);
    const accepted = Buffer.from(bytes.subarray(offset, offset + Math.min(byteLength, freeBytes)));
    this.#unreadBytes += accepted.length;
    this.refusedBytes = byteLength - accepted.length;
    const splitAt = random.chance(SPLIT_WRITE_CHANCE) ? random.int(0, accepted.length) : 0;
    if (splitAt > 0) this.#send(accepted.subarray(0, splitAt));
    if (splitAt < accepted.length) this.#send(accepted.subarray(splitAt));
    return accepted.length;
  }

  pause(): void {
    this.#isReadingPaused = true;
  }

  resume(): void {
    this.#isReadingPaused = false;
    this.process.scheduleIoCallback(0, () => this.#read());
  }

  shutdown(): void {
    if (!this.canSend) return;
    this.#hasSentEnd = true;
    this.#send("end");
    if (this.#hasReceivedEnd) this.#close();
  }

  terminate(): void {
    if (this.isClosed) return;
    this.#send("reset");
    this.#close();
  }

  /** Sends dropped segments again now, instead of after TCP's backoff. */
  retransmit(): void {
    if (this.#inTransit.length > 0) this.#scheduleDelivery(0);
  }

  #close(): void {
    this.isClosed = true;
    this.process.sockets.delete(this);
    // A connection that ends before it is accepted has no `data` yet, and its process never learns of it.
    if (this.data !== undefined)
      this.process.scheduleIoCallback(0, () => this.#handler.close?.(this.#asBunSocket));
  }

  get #asBunSocket(): Socket<unknown> {
    return this as unknown as Socket<unknown>;
  }

  #send(segment: Segment): void {
    const { network } = this.process;
    const latencyUs = network.latencyUs(this);
    const dueUs = network.environment.timeline.nowUs + latencyUs;
    if (this.#inTransit.push({ segment, dueUs }) === 1) this.#scheduleDelivery(latencyUs);
  }

  #scheduleDelivery(delayUs: number): void {
    const number = (this.#deliveryNumber += 1);
    this.process.network.environment.timeline.schedule(delayUs, () => {
      if (number === this.#deliveryNumber) this.#deliver();
    });
  }

  #deliver(): void {
    const { network } = this.process;
    const { nowUs } = network.environment.timeline;
    if (network.dropsPackets(this)) {
      if (this.isClosed) this.#inTransit.length = 0;
      else this.#scheduleDelivery(1000 * backoffMs(RETRANSMIT_BACKOFF, (this.#retransmitCount += 1)));
      return;
    }
    this.#retransmitCount = 0;
    const next = this.#inTransit.findIndex(({ dueUs }) => dueUs > nowUs);
    const arrived = this.#inTransit.splice(0, next === -1 ? Infinity : next).map(({ segment }) => segment);
    if (this.#inTransit[0] !== undefined) this.#scheduleDelivery(this.#inTransit[0].dueUs - nowUs);
    if (arrived.length > 0) this.peer.#receive(arrived);
  }

  #receive(segments: readonly Segment[]): void {
    if (!this.isClosed) {
      this.#received.push(...segments);
      this.process.handleIo(() => this.#read());
    } else if (!this.peer.isClosed && !segments.includes("reset")) this.#send("reset");
  }

  #read(): void {
    while (!this.isClosed && !this.#isReadingPaused) {
      const [first] = this.#received;
      if (first === undefined) return;
      if (typeof first === "string") {
        this.#received.shift();
        this.#handleControlSegment(first);
        continue;
      }
      const control = this.#received.findIndex((segment) => typeof segment === "string");
      const chunks = this.#received.splice(0, control === -1 ? Infinity : control) as Buffer[];
      const bytes = chunks.length === 1 ? first : Buffer.concat(chunks);
      this.peer.#onBytesRead(bytes.length);
      this.#handler.data?.(this.#asBunSocket, bytes);
    }
  }

  #handleControlSegment(segment: Exclude<Segment, Buffer>): void {
    if (segment === "open") return void this.#handler.open?.(this.#asBunSocket);
    if (segment === "end") {
      this.#hasReceivedEnd = true;
      this.#handler.end?.(this.#asBunSocket);
    }
    if (!this.isClosed && (segment === "reset" || this.#hasSentEnd)) this.#close();
  }

  #onBytesRead(byteLength: number): void {
    this.#unreadBytes -= byteLength;
    if (this.refusedBytes === 0) return;
    this.refusedBytes = 0;
    this.process.scheduleIoCallback(this.process.network.latencyUs(this), () => {
      if (!this.isClosed) this.#handler.drain?.(this.#asBunSocket);
    });
  }
}
