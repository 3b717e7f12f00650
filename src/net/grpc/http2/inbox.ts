import { freeBuffer } from "../spare-buffers.ts";
import type { ByteStream } from "../tcp-socket.ts";
import type { Task, FairScheduler } from "../server/turn-queue.ts";
import type { MemoryAccount } from "./memory-budget.ts";

/** Parses frames from `start` for a few milliseconds at most. Returns the offset of the first unparsed byte. */
export type ParseFrames = (bytes: Buffer, start: number) => number;

/**
 * Parses a connection's incoming bytes in slices, so that a busy connection cannot starve other connections. One socket
 * read can return half a megabyte, or 10,000 calls. The first slice is parsed immediately, so a client that sends
 * little never waits.
 */
export class Inbox implements Task {
  readonly #socket: ByteStream;
  readonly #scheduler: FairScheduler | null;
  readonly #memory: MemoryAccount;
  readonly #parseFrames: ParseFrames;
  readonly #freesParsedBuffers: boolean;
  readonly #unparsedBuffers: Buffer[] = [];
  /** The read offset in the first buffer of `#unparsedBuffers`. */
  #readOffset = 0;
  #isReadingPaused = false;

  /**
   * `turns` is the scheduler that shares CPU time between connections. If it is null, incoming bytes are parsed without
   * yielding. If `freesParsedBuffers` is set, `readSome` must keep no view of the bytes.
   */
  constructor(
    socket: ByteStream,
    turns: FairScheduler | null,
    memory: MemoryAccount,
    readSome: ParseFrames,
    freesParsedBuffers: boolean,
  ) {
    this.#freesParsedBuffers = freesParsedBuffers;
    this.#socket = socket;
    this.#scheduler = turns;
    this.#memory = memory;
    this.#parseFrames = readSome;
  }

  receive(bytes: Buffer): void {
    this.#memory.budget.gauge?.recordAllocation(bytes.length);
    if (this.#unparsedBuffers.length > 0) {
      this.#enqueueUnparsedBytes(bytes);
      if (!this.#isReadingPaused) this.#socket.pause?.();
      this.#isReadingPaused = true;
      return;
    }
    this.#readOffset = this.#parseWithinTimeSlice(bytes, 0);
    if (this.#readOffset === bytes.length) return this.#onParsed(bytes);
    this.#enqueueUnparsedBytes(bytes);
    this.#scheduler?.add(this, this);
  }

  run(): void {
    const [bytes] = this.#unparsedBuffers;
    if (bytes === undefined) return;
    this.#readOffset = this.#parseWithinTimeSlice(bytes, this.#readOffset);
    if (this.#readOffset === bytes.length) {
      this.#unparsedBuffers.shift();
      this.#memory.charge(-bytes.length);
      this.#readOffset = 0;
      this.#onParsed(bytes);
    }
    if (this.#unparsedBuffers.length > 0) return this.#scheduler?.add(this, this);
    if (this.#isReadingPaused) this.#socket.resume?.();
    this.#isReadingPaused = false;
  }

  #onParsed(bytes: Buffer): void {
    if (this.#freesParsedBuffers) freeBuffer(bytes);
  }

  #enqueueUnparsedBytes(bytes: Buffer): void {
    this.#unparsedBuffers.push(bytes);
    this.#memory.charge(bytes.length);
  }

  #parseWithinTimeSlice(bytes: Buffer, start: number): number {
    let at = start;
    do at = this.#parseFrames(bytes, at);
    while (
      at < bytes.length &&
      (this.#scheduler === null || this.#memory.isHighPriorityConnection || this.#scheduler.canRunNow)
    );
    return at;
  }
}
