const mutableLoadThresholds = {
  /**
   * The connection-level receive windows for untrusted clients and for trusted peers. They are replenished as soon as
   * data arrives, so they cause no backpressure. Instead, a connection that uses too much memory gets smaller stream
   * windows. The sizes here only bound how much data can already be in flight when the stream windows shrink. A client
   * gets less if its fair share of the memory is less.
   */
  clientConnectionWindowBytes: 1024 * 1024,
  trustedConnectionWindowBytes: 16 * 1024 * 1024,
  /**
   * The server sends a WINDOW_UPDATE each time it has received this many bytes from a client. During a slow upload,
   * these updates are the client's only sign that the server is alive.
   */
  windowUpdateBytes: 64 * 1024,
  /** The limits of one Forward message, in which a member sends its clients' writes to the leader. */
  forwardBatchWrites: 256,
  forwardBatchBytes: 256 * 1024,
  /**
   * While a Forward message is in flight, the next one waits until this many writes are queued, or until their bytes
   * fill a batch. This saves work, because a message costs as much as several writes.
   */
  minWritesPerPipelinedForward: 6,
  /** A new leader starts the timers of this many leases at a time, with a pause between batches. */
  leaseTimersPerBatch: 2048,
};

export type LoadThresholds = Readonly<typeof mutableLoadThresholds>;

/** The sizes of windows and batches that only a high load fills. The simulator shrinks them, and nothing else changes them. */
export const LOAD_THRESHOLDS: LoadThresholds = mutableLoadThresholds;

/** Overrides thresholds while `run` executes, for the simulator. */
export function withLoadThresholds<R>(others: Partial<LoadThresholds>, run: () => R): R {
  const former = { ...mutableLoadThresholds };
  Object.assign(mutableLoadThresholds, others);
  try {
    return run();
  } finally {
    Object.assign(mutableLoadThresholds, former);
  }
}
