/** How a process divides its file descriptors. */
export interface FileDescriptorBudget {
  /** Descriptors reserved for files, outgoing connections and the runtime. */
  readonly reservedForFilesAndDialing: number;
  /** How many of the `reservedForFilesAndDialing` may be used to keep the value files of segments open. */
  readonly maxOpenValueFiles: number;
  /** Descriptors reserved for peers and health probes, so that they can connect when clients have used up `maxIncomingConnections`. */
  readonly reservedForPeersAndProbes: number;
  /** Descriptors for incoming connections, across all ports. */
  readonly maxIncomingConnections: number;
}

/** Caps the connections even under a very high file descriptor limit, because idle connections also use memory. */
const MAX_CONNECTIONS = 100_000;

/**
 * Splits a limit on open file descriptors, which may be Infinity, into budgets. For example, a limit of 1,024 gives 288
 * for files, 85 for peers and health probes, and 651 for incoming connections.
 */
export function divideDescriptorLimit(limit: number): FileDescriptorBudget {
  const total = Math.min(limit, 2 * MAX_CONNECTIONS);
  const files = Math.floor(Math.min(total / 2, 256 + total / 32));
  const spareConnections = Math.floor(Math.min(total / 12, 1024));
  return {
    reservedForFilesAndDialing: files,
    maxOpenValueFiles: Math.floor(files / 2),
    reservedForPeersAndProbes: spareConnections,
    maxIncomingConnections: Math.min(total - files - spareConnections, MAX_CONNECTIONS),
  };
}

let cachedDescriptorBudget: FileDescriptorBudget | null = null;

/** Returns how this process divides its limit of open file descriptors between files and connections. */
export function fileDescriptorBudget(): FileDescriptorBudget {
  if (cachedDescriptorBudget !== null) return cachedDescriptorBudget;
  const { userLimits } = process.report.getReport() as {
    userLimits: { open_files: { soft: number | "unlimited" } };
  };
  cachedDescriptorBudget = divideDescriptorLimit(Number(userLimits.open_files.soft) || Infinity);
  return cachedDescriptorBudget;
}
