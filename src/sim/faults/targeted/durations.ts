/** Durations that are used by more than one targeted fault. */

/** How long a targeted fault lasts, and how long to watch for its effects afterwards. This spans several election timeouts. */
export const FAULT_DURATION_US = 1_200_000;
/** A client's pause between operations in scenarios that need the Raft log to grow quickly. */
export const HEAVY_LOAD_THINK_TIME_US = 2000;
/** The time within which a client that was told to stop ends its last operation, with its retries and its wait for a lock. */
export const CLIENT_STOP_TIMEOUT_US = 20_000_000;
