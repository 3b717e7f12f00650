/**
 * Writes log lines to a file descriptor without blocking, so that a hung log reader cannot stall the server.
 *
 * Lines that cannot be written at once are queued in memory, and dropped if the queue is full. Setting O_NONBLOCK would
 * also affect the other processes that share the descriptor. Instead, poll(2) is called before each write.
 */
import { fstatSync, writeSync } from "node:fs";
import { errnoOf } from "../errors.ts";
import { loadLibc } from "../process/libc.ts";

const MAX_QUEUED_BYTES = 4 * 1024 * 1024;
const WRITE_RETRY_DELAY_MS = 10;
/** How long the flush at exit waits for a stalled reader. */
const EXIT_FLUSH_TIMEOUT_MS = 1000;
/** PIPE_BUF. Once poll(2) reports a pipe as writable, a write of this size does not block. */
const PIPE_BUF_BYTES = process.platform === "darwin" ? 512 : 4096;
const POLLOUT = 4;

export class LogOutput {
  /** The number of log lines dropped since the process started. */
  droppedLineCount = 0;
  readonly #descriptor: number;
  readonly #isWritable: () => boolean;
  readonly #onResumedAfterDrops: (droppedLines: number) => void;
  readonly #queuedLines: Uint8Array[] = [];
  #queuedBytes = 0;
  #reportedDropCount = 0;
  #isRetryScheduled = false;

  /** `onResumed` is called when the output works again after lines were dropped. */
  constructor(descriptor: number, onResumed: (droppedLines: number) => void) {
    this.#descriptor = descriptor;
    this.#isWritable = createWritabilityCheck(descriptor);
    this.#onResumedAfterDrops = onResumed;
    process.on("exit", () => this.#flushBeforeExit());
  }

  write(line: string): void {
    if (this.#queuedBytes >= MAX_QUEUED_BYTES) this.#tryWriteQueuedLines();
    if (this.#queuedBytes >= MAX_QUEUED_BYTES) {
      this.droppedLineCount += 1;
      return;
    }
    const bytes = Buffer.from(line);
    this.#queuedLines.push(bytes);
    this.#queuedBytes += bytes.length;
    this.#tryWriteQueuedLines();
  }

  /** Writes queued lines until the descriptor would block. Returns whether anything was written. */
  #tryWriteQueuedLines(): boolean {
    let hasWritten = false;
    for (
      let line = this.#queuedLines[0];
      line !== undefined && this.#isWritable();
      line = this.#queuedLines[0]
    ) {
      let count = line.length;
      try {
        count = writeSync(this.#descriptor, line, 0, Math.min(line.length, PIPE_BUF_BYTES));
        hasWritten = true;
      } catch (error) {
        if (errnoOf(error) === "EAGAIN") break;
        // The write failed because the pipe's reader has exited or the disk is full, so drop the line.
        this.droppedLineCount += 1;
        hasWritten = false;
      }
      this.#queuedBytes -= count;
      if (count === line.length) this.#queuedLines.shift();
      else this.#queuedLines[0] = line.subarray(count);
    }
    if (this.#queuedLines.length > 0) this.#retryLater();
    else if (hasWritten) this.#reportDroppedLines();
    return hasWritten;
  }

  #retryLater(): void {
    if (this.#isRetryScheduled) return;
    this.#isRetryScheduled = true;
    setTimeout(() => {
      this.#isRetryScheduled = false;
      this.#tryWriteQueuedLines();
    }, WRITE_RETRY_DELAY_MS).unref();
  }

  #reportDroppedLines(): void {
    const count = this.droppedLineCount - this.#reportedDropCount;
    this.#reportedDropCount = this.droppedLineCount;
    if (count > 0) this.#onResumedAfterDrops(count);
  }

  #flushBeforeExit(): void {
    let giveUpAtMs = performance.now() + EXIT_FLUSH_TIMEOUT_MS;
    while (this.#queuedLines.length > 0 && performance.now() < giveUpAtMs) {
      if (this.#tryWriteQueuedLines()) giveUpAtMs = performance.now() + EXIT_FLUSH_TIMEOUT_MS;
      else Bun.sleepSync(1);
    }
  }
}

/**
 * Returns a function that checks whether the descriptor can be written without blocking. If libc cannot be loaded, that
 * function always returns true.
 */
function createWritabilityCheck(descriptor: number): () => boolean {
  try {
    const libc = fstatSync(descriptor).isFile() ? null : loadLibc("poll");
    if (libc === null) return () => true;
    // `request` is a little-endian `struct pollfd`.
    // `poll` also returns 1 for a descriptor in an error state. That is intended: the next write reports the error.
    const request = new Int32Array([descriptor, POLLOUT]);
    return () => libc.poll(request, 1, 0) > 0;
  } catch {
    return () => true;
  }
}
