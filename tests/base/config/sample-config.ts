import type { Config } from "../../../src/base/config/config.ts";

export const DEFAULTS: Config = {
  baseAddress: "127.0.0.1",
  basePort: 9001,
  stateDirectory: "raft_state",
  seedServerIds: [0, 1, 2, 3, 4],
  raft: { tickMs: 25, heartbeatMs: 75, electionTimeoutMinMs: 150, electionTimeoutMaxMs: 300 },
  limits: {
    maxKeyBytes: 4096,
    maxValueBytes: 1_048_576,
    maxPendingProposals: 4096,
    maxPendingBytes: 67_108_864,
  },
  snapshot: {
    entries: 100_000,
    bytes: 33_554_432,
    keepEntries: 4096,
    keepsEntriesWhenIdle: false,
    transferBytesPerSecond: 268_435_456,
  },
  history: { revisions: 2_000_000, bytes: 8_589_934_592 },
  retention: null,
  space: { quotaBytes: null, maxIndexBytes: null },
  corruptionCheckIntervalMs: 300_000,
  tracksUsageStatistics: true,
  slowCallThresholds: { callMs: 300, applyMs: 100 },
  tokenLifetimeMs: 86_400_000,
  frontEnd: { port: 8001, requestTimeoutMs: 5000 },
  tls: {
    clientPortFiles: null,
    peerFiles: null,
    needsClientCertificate: true,
    allowsPlaintext: false,
    allowsInsecureRemoteAccess: false,
    allowsWeakCertificates: false,
  },
  logLevel: "info",
};

/** Returns a config.ini with the six original keys. `other` changes them (undefined removes a key); `more` is appended. */
export function file(other: Readonly<Record<string, string | undefined>> = {}, more = ""): string {
  const values: Record<string, string | undefined> = {
    base_port: "9001",
    base_source_port: "7001",
    max_workers: "10",
    persistent_state_path: "raft_state",
    active: "0,1,2,3,4",
    ...other,
  };
  const { base_address = "127.0.0.1", ...servers } = values;
  const lines = Object.entries(servers).flatMap(([key, value]) =>
    value === undefined ? [] : `${key} = ${value}`,
  );
  return ["[Global]", `base_address = ${base_address}`, "[Servers]", ...lines, more].join("\n");
}
