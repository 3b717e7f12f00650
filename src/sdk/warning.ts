/** Reports what happens to background work, which has no caller to reject. Node.js and Bun print it on stderr. */
export function warn(message: string): void {
  process.emitWarning(message, "RaftKvWarning");
}
