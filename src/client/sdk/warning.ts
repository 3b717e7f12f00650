/** Emits a process warning for background work, which has no caller to throw to. Node.js and Bun print it on stderr. */
export function warn(message: string): void {
  process.emitWarning(message, "RaftKvWarning");
}
