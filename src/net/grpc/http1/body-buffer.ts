/**
 * Sizes the kernel's receive buffer of an HTTP/1 connection. A body that waits or was refused fills that buffer, and
 * cgroup v2 counts it against the memory limit. So the buffer grows only for a body that has its memory. It cannot shrink
 * again without losing packets, so a connection whose buffer exceeds its fair share closes after the response.
 */
import type { MemoryAccount } from "../http2/memory-budget.ts";
import {
  fixReceiveBuffer,
  hasFixedReceiveBuffers,
  letReceiveBufferGrow,
  SMALL_RECEIVE_BUFFER_BYTES,
  USUAL_RECEIVE_BUFFER_BYTES,
} from "../server/socket-buffers.ts";
import type { ByteStream } from "../tcp-socket.ts";

/** A body that is still arriving after this time may be limited by the buffer. */
const SLOW_BODY_MS = 200;

/** For a smaller body, a new connection would cost more than a small buffer does. */
const MIN_BODY_BYTES_WORTH_A_CONNECTION = 256 * 1024;

export class BodyBuffer {
  readonly #socket: ByteStream;
  readonly #account: MemoryAccount;
  #grantedAtMs = 0;
  #isGrowing = false;
  /** The largest size that a body has allowed the buffer. It keeps that size for later requests. */
  #grownBytes = 0;
  #chargedBytes = 0;

  constructor(socket: ByteStream, account: MemoryAccount) {
    this.#socket = socket;
    this.#account = account;
  }

  /** Whether the connection must close after the response. Its share shrinks when more clients connect. */
  get isOversized(): boolean {
    return this.#grownBytes > this.#account.fairShareBytes;
  }

  /** Counts the buffer, which the body fills, so that further bodies are refused in time. */
  onBodyWaiting(): void {
    fixReceiveBuffer(this.#socket);
    const isSmall = hasFixedReceiveBuffers(this.#account.budget);
    this.#chargeOnly(isSmall ? SMALL_RECEIVE_BUFFER_BYTES : USUAL_RECEIVE_BUFFER_BYTES);
  }

  onBodyGranted(bodyBytes: number): void {
    this.#chargeOnly(0);
    this.#grantedAtMs = performance.now();
    const isFixed = hasFixedReceiveBuffers(this.#account.budget);
    const bufferBytes = isFixed ? USUAL_RECEIVE_BUFFER_BYTES : 2 * bodyBytes;
    if (bufferBytes > this.#account.fairShareBytes && bodyBytes < MIN_BODY_BYTES_WORTH_A_CONNECTION) return;
    this.#grow(bufferBytes);
    if (isFixed) fixReceiveBuffer(this.#socket);
  }

  /** A fixed buffer lets a far client send only about 64 KiB in a round trip. A growing one counts as its fair share. */
  onBodyProgress(bodyBytes: number): void {
    const isSlow = performance.now() - this.#grantedAtMs >= SLOW_BODY_MS;
    if (!isSlow || this.#isGrowing || 2 * bodyBytes > this.#account.fairShareBytes) return;
    this.#isGrowing = true;
    this.#grow(2 * bodyBytes);
  }

  onBodyReleased(): void {
    if (this.#isGrowing && !this.#socket.destroyed && hasFixedReceiveBuffers(this.#account.budget))
      fixReceiveBuffer(this.#socket);
    this.#isGrowing = false;
    this.#chargeOnly(0);
  }

  #grow(expectedBytes: number): void {
    this.#grownBytes = Math.max(this.#grownBytes, expectedBytes);
    letReceiveBufferGrow(this.#socket);
  }

  #chargeOnly(bytes: number): void {
    this.#account.charge(bytes - this.#chargedBytes);
    this.#chargedBytes = bytes;
  }
}
