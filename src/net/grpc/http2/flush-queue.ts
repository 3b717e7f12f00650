/** Batches the socket writes of all HTTP/2 connections in this process. */

/** The flush functions of the connections that have buffered frames, in the order in which they were scheduled. */
let pendingFlushes: (() => void)[] = [];

/** Writes the buffered frames of all connections now, instead of in the next turn of the event loop. */
export function flushConnections(): void {
  if (pendingFlushes.length === 0) return;
  const writes = pendingFlushes;
  pendingFlushes = [];
  for (const write of writes) write();
}

/** How many calls of `flushConnections` the event loop has queued. */
let pendingFlushCount = 0;

function runScheduledFlush(): void {
  pendingFlushCount -= 1;
  flushConnections();
}

/** Schedules a flush of all connections, after the `setImmediate` callbacks already queued and their promises have run. */
export function scheduleFlushOfAllConnections(): void {
  pendingFlushCount += 1;
  setImmediate(runScheduledFlush);
}

/** Queues one connection's `flush` for the end of this turn of the event loop. */
export function scheduleFlush(flush: () => void): void {
  pendingFlushes.push(flush);
  if (pendingFlushCount === 0) scheduleFlushOfAllConnections();
}
