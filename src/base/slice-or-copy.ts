/** The size of the largest buffer whose bytes JavaScriptCore stores inline. See `sliceOrCopy` for why that favours a copy. */
const MAX_BYTES_TO_COPY = 1000;

/**
 * Returns `bytes[start..end)`: a copy if the range is short, and a view if it is long.
 *
 * A short range may come from a small buffer, whose bytes JavaScriptCore stores inline. To create a view, the runtime
 * must first move those bytes to a separate allocation, which takes four times as long as copying.
 */
export function sliceOrCopy(bytes: Buffer, start: number, end: number): Buffer {
  if (end - start > MAX_BYTES_TO_COPY) return bytes.subarray(start, end);
  const copy = Buffer.allocUnsafe(end - start);
  bytes.copy(copy, 0, start, end);
  return copy;
}
