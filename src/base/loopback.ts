/** Returns whether `host` (without IPv6 brackets) is a loopback address. */
export function isLoopback(host: string): boolean {
  return /^(?:127\.\d+\.\d+\.\d+|::1|localhost)$/.test(host);
}
