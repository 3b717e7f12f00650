/**
 * The slots that a JSON request holds at the gateway's gate (net/grpc/gate.ts):
 *
 *   small lane   The call, until its first chunk is built. That covers both ends of its connection in this process.
 *   large lane   Each large response, from when its length is known until its JSON has left.
 *
 * The gRPC call behind a request holds a slot at the server's gate while its response waits here. In one gate, those
 * slots could fill the lane and wait for each other. So the gateway has its own instance.
 */
import { memoryShareListeners, memoryShares, type MemoryShares } from "../../base/process/memory-shares.ts";
import { ProcessLocal } from "../../base/process/process-local.ts";
import { Gate, GateClient, type GateLimits, type Slot, type SlotStream } from "../../net/grpc/gate.ts";
import type { HttpRequest } from "../../net/grpc/http1/http1.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import { INITIAL_WINDOW_BYTES } from "./gateway-clients.ts";

const CALL_BYTES = 32 * 1024 + INITIAL_WINDOW_BYTES;

/** The part of the memory for traffic that one response may hold. Only a long line of a stream comes near it. */
const MAX_SHARE_OF_ONE_RESPONSE = 1 / 2;

export const CLIENT_GONE_ERROR = new GrpcError(STATUS.cancelled, "the client has given up");

function limitsOf({ queueBytes }: MemoryShares): GateLimits {
  return { laneBytes: queueBytes / 2, perClientBytes: queueBytes / 4, parkedBytes: queueBytes };
}

const gatewayGate = new ProcessLocal(() => {
  const gate = new Gate(limitsOf(memoryShares.get()));
  memoryShareListeners.get().add((shares) => gate.resize(limitsOf(shares)));
  return gate;
});

const gateClientByConnection = new WeakMap<ByteStream, GateClient>();

/** Throws GrpcError if a response is too large to be held whole. */
export function requireRoomForLongLine(bytes: number): void {
  const maxBytes = Math.floor(memoryShares.get().trafficBytes * MAX_SHARE_OF_ONE_RESPONSE);
  if (bytes <= maxBytes) return;
  throw new GrpcError(
    STATUS.resourceExhausted,
    `a response of ${bytes} bytes is too large for one line of JSON, for which this server can hold ${maxBytes}: ` +
      'watch with "fragment": true, use HTTP/2 or gRPC, or give the server more memory',
  );
}

export class GatewaySlots implements SlotStream {
  sentDataFrameCount = 0;
  /** The size of the last part of the body, until the connection asks for the next one. */
  unsentBytes = 0;
  readonly #request: HttpRequest;
  #callSlot: Slot | null = null;
  #responseSlot: Slot | null = null;
  #endWait: () => void = () => {};

  constructor(request: HttpRequest) {
    this.#request = request;
  }

  get isBlockedByPeer(): boolean {
    return this.unsentBytes > 0;
  }

  /** Resolves when the call may start. Rejects with GrpcError if the request ends first. */
  enterForCall(): Promise<void> {
    return this.#enter(CALL_BYTES, false, (slot) => (this.#callSlot = slot));
  }

  /** Resolves when a response may hold `bytes`. Rejects with GrpcError if the request ends first. */
  enterForResponse(bytes: number): Promise<void> {
    this.releaseResponse();
    return this.#enter(bytes, true, (slot) => (this.#responseSlot = slot));
  }

  resizeResponse(bytes: number): void {
    this.#responseSlot?.resizeKept(bytes);
  }

  releaseCall(): void {
    this.#callSlot?.release();
  }

  releaseResponse(): void {
    this.#responseSlot?.release();
    this.#responseSlot = null;
  }

  /** Frees both slots, and ends any wait for one. */
  close(): void {
    this.releaseCall();
    this.releaseResponse();
    this.#endWait();
  }

  onPartWritten(bytes: number): void {
    this.unsentBytes = bytes;
  }

  onPartSent(): void {
    this.unsentBytes = 0;
    this.sentDataFrameCount += 1;
  }

  abortUnread(): void {
    this.#request.abortUnread();
  }

  async #enter(keptBytes: number, isLarge: boolean, keep: (slot: Slot) => void): Promise<void> {
    const { connection, responseEvents } = this.#request;
    if (responseEvents.destroyed) throw CLIENT_GONE_ERROR;
    const client = gateClientByConnection.getOrInsertComputed(
      connection,
      () => new GateClient(gatewayGate.get()),
    );
    const slot = client.takeSlot(this, { keptBytes, chunkBytes: 0 }, () => this.#endWait(), isLarge);
    keep(slot);
    if (!slot.isGranted) await new Promise<void>((resolve) => (this.#endWait = resolve));
    if (slot.isReleased) throw CLIENT_GONE_ERROR;
  }
}
