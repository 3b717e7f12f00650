import { isTerminal } from "../../base/observability/is-terminal.ts";
import { escapeUnprintable } from "../../base/observability/printable.ts";

const MIN_REDRAW_INTERVAL_MS = 200;
export const ERASE_LINE = "\r\u001B[K";
const MEBIBYTE = 1024 * 1024;

/** A line on stderr that shows how far a command has got. It appears on terminals only. */
export class ProgressLine implements Disposable {
  #shownAtMs = -Infinity;

  /** Replaces the text, at most five times a second. */
  show(text: string): void {
    const nowMs = performance.now();
    if (!isTerminal("stderr") || nowMs - this.#shownAtMs < MIN_REDRAW_INTERVAL_MS) return;
    this.#shownAtMs = nowMs;
    process.stderr.write(`${ERASE_LINE}${escapeUnprintable(text)}`);
  }

  /** Removes the line. */
  [Symbol.dispose](): void {
    if (isTerminal("stderr")) process.stderr.write(ERASE_LINE);
  }
}

/** Passes the chunks on and shows how many of `totalBytes` have arrived. */
export async function* withByteProgress(
  chunks: AsyncIterable<Uint8Array>,
  totalBytes: number,
): AsyncGenerator<Uint8Array> {
  using line = new ProgressLine();
  const total = (totalBytes / MEBIBYTE).toFixed(1);
  let bytes = 0;
  for await (const chunk of chunks) {
    yield chunk;
    bytes += chunk.length;
    line.show(`${(bytes / MEBIBYTE).toFixed(1)} of ${total} MiB`);
  }
}
