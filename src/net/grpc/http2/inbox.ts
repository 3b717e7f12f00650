import type { ByteStream } from "../tcp-socket.ts";
import type { Task, TurnQueue } from "../server/turn-queue.ts";
import type { MemoryAccount } from "./memory-budget.ts";

/** Handles frames from `start` on, for a few milliseconds at most. Returns where it has stopped. */
export type ReadSome = (bytes: Buffer, start: number) => number;

/**
 * Parses a connection's incoming bytes in slices, so that it cannot starve other connections. A socket delivers up to
 * half a megabyte at once, which can be 10,000 calls. The first slice is parsed at once, so a light client never waits.
 */
export class Inbox implements Task {
  readonly #socket: ByteStream;
  readonly #turns: TurnQueue | null;
  readonly #memory: MemoryAccount;
  readonly #readSome: ReadSome;
  readonly #unread: Buffer[] = [];
  /** The read offset in the first buffer of `#unread`. */
  #start = 0;
  #isPaused = false;

  /**
   * `turns` is the scheduler that shares CPU time between connections. If it is null, incoming bytes are parsed without
   * yielding.
   */
  constructor(socket: ByteStream, turns: TurnQueue | null, memory: MemoryAccount, readSome: ReadSome) {
    this.#socket = socket;
    this.#turns = turns;
    this.#memory = memory;
    this.#readSome = readSome;
  }

  receive(bytes: Buffer): void {
    if (this.#unread.length > 0) {
      this.#keep(bytes);
      if (!this.#isPaused) this.#socket.pause?.();
      this.#isPaused = true;
      return;
    }
    this.#start = this.#read(bytes, 0);
    if (this.#start === bytes.length) return;
    this.#keep(bytes);
    this.#turns?.add(this, this);
  }

  run(): void {
    const [bytes] = this.#unread;
    if (bytes === undefined) return;
    this.#start = this.#read(bytes, this.#start);
    if (this.#start === bytes.length) {
      this.#unread.shift();
      this.#memory.add(-bytes.length);
      this.#start = 0;
    }
    if (this.#unread.length > 0) return this.#turns?.add(this, this);
    if (this.#isPaused) this.#socket.resume?.();
    this.#isPaused = false;
  }

  #keep(bytes: Buffer): void {
    this.#unread.push(bytes);
    this.#memory.add(bytes.length);
  }

  #read(bytes: Buffer, start: number): number {
    let at = start;
    do at = this.#readSome(bytes, at);
    while (at < bytes.length && (this.#turns === null || this.#memory.isUrgent || this.#turns.hasTime));
    return at;
  }
}
