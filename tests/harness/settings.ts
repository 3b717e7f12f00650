/**
 * Settings for tests. On a busy machine a server may get no processor time for longer than the default election timeout
 * of 200 ms, and the cluster would have no leader for long enough to serve a call.
 */
export const PATIENT = `
[Raft]
election_timeout_min_ms = 600
election_timeout_max_ms = 1200
`;

/** With these settings servers take snapshots all the time. Followers that were away get one, as the log is short. */
export const FREQUENT_SNAPSHOTS = `
[Snapshot]
entries = 200
bytes = 65536
keep_entries = 20
`;
