/** Batches the socket writes of all HTTP/2 connections in this process. */
import { ProcessLocal } from "../../../base/process/process-local.ts";

interface FlushQueue {
  /** The flush functions of the connections that have buffered frames, in the order in which they were scheduled. */
  pendingFlushes: (() => void)[];
  /** How many calls of `flushConnections` the event loop has queued. */
  pendingFlushCount: number;
  /**
   * Flushes the connection that most recently buffered a response, if it has buffered enough (outbox.ts). Called when
   * a different connection buffers a response.
   */
  flushLastUsedOutbox: (() => void) | null;
}

export const flushQueue = new ProcessLocal<FlushQueue>(() => ({
  pendingFlushes: [],
  pendingFlushCount: 0,
  flushLastUsedOutbox: null,
}));

/** Writes the buffered frames of all connections now, instead of in the next turn of the event loop. */
export function flushConnections(): void {
  const queue = flushQueue.get();
  if (queue.pendingFlushes.length === 0) return;
  const writes = queue.pendingFlushes;
  queue.pendingFlushes = [];
  for (const write of writes) write();
}

function runScheduledFlush(): void {
  flushQueue.get().pendingFlushCount -= 1;
  flushConnections();
}

/** Schedules a flush of all connections, after the `setImmediate` callbacks already queued and their promises have run. */
export function scheduleFlushOfAllConnections(): void {
  flushQueue.get().pendingFlushCount += 1;
  setImmediate(runScheduledFlush);
}

/** Queues one connection's `flush` for the end of this turn of the event loop. */
export function scheduleFlush(flush: () => void): void {
  const queue = flushQueue.get();
  queue.pendingFlushes.push(flush);
  if (queue.pendingFlushCount === 0) scheduleFlushOfAllConnections();
}
