/**
 * Raises the soft limit on open files, and remembers the caller's. Bun would raise it before any of our code runs, and
 * forget the old value, so the build turns that off (release/keep-file-limit.ts).
 */
import { loadLibc, type Libc } from "../../../base/process/libc.ts";

const RLIMIT_NOFILE = 7;
/** The same ceiling as in Bun and Node.js. */
const MAX_SOFT_LIMIT = 1n << 20n;

let callersSoftLimit: bigint | null = null;

/** Raises the soft limit to the hard one. */
export function raiseOpenFileLimit(): void {
  const libc = loadLibc("process");
  if (libc === null) return;
  const [soft = 0n, hard = 0n] = readLimits(libc);
  const wanted = hard < MAX_SOFT_LIMIT ? hard : MAX_SOFT_LIMIT;
  if (soft >= wanted) return;
  callersSoftLimit = soft;
  libc.setrlimit(RLIMIT_NOFILE, BigUint64Array.of(wanted, hard));
}

/** Puts the caller's limit back until the result is disposed, so that a child inherits it. */
export function useCallersOpenFileLimit(libc: Libc): Disposable | null {
  if (callersSoftLimit === null) return null;
  const raised = readLimits(libc);
  libc.setrlimit(RLIMIT_NOFILE, raised.with(0, callersSoftLimit));
  return { [Symbol.dispose]: () => void libc.setrlimit(RLIMIT_NOFILE, raised) };
}

/** Returns a `struct rlimit`: the soft limit and the hard one. */
function readLimits(libc: Libc): BigUint64Array {
  const limits = new BigUint64Array(2);
  libc.getrlimit(RLIMIT_NOFILE, limits);
  return limits;
}
