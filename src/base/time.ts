export const MINUTE_MS = 60_000;
export const DAY_MS = 86_400_000;

/** The longest delay that setTimeout supports, about 25 days. A timer with a longer delay would fire at once. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

/** The latest time that a Date can have. */
export const MAX_DATE_MS = 8.64e15;
