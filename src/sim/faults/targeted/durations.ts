/** Times that several targeted faults share. */

/** Several election timeouts: how long a fault lasts, and how long it may show an effect afterwards. */
export const FAULT_DURATION_US = 1_200_000;
/** The time between two operations of a client while a log must grow. */
export const BUSY_THINK_TIME_US = 2000;
