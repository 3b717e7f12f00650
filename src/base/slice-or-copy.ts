/** JavaScriptCore stores up to this many bytes inside the buffer object. */
const MAX_BYTES_TO_COPY = 1000;

/**
 * Returns `bytes[start..end)`: a copy if it is small, otherwise a view. A view of a small buffer takes four times as long as
 * a copy, because the bytes have to be moved out of the buffer object first.
 */
export function sliceOrCopy(bytes: Buffer, start: number, end: number): Buffer {
  if (end - start > MAX_BYTES_TO_COPY) return bytes.subarray(start, end);
  const copy = Buffer.allocUnsafe(end - start);
  bytes.copy(copy, 0, start, end);
  return copy;
}
