/**
 * Field numbers for the hand-written codecs of the most frequent etcd messages: reads, writes, watch events and lease
 * renewals. Each constant is named after its message in proto/etcd, and a test compares it with the .proto file.
 */

/** The field number of `header`, which is the same in every response. */
export const RESPONSE_HEADER_FIELD = 1;
export const RESPONSE_HEADER_FIELDS = { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 } as const;
export const KEY_VALUE_FIELDS = {
  key: 1,
  create_revision: 2,
  mod_revision: 3,
  version: 4,
  value: 5,
  lease: 6,
} as const;
export const EVENT_FIELDS = { type: 1, kv: 2, prev_kv: 3 } as const;
export const RANGE_REQUEST_FIELDS = {
  key: 1,
  range_end: 2,
  limit: 3,
  revision: 4,
  sort_order: 5,
  sort_target: 6,
  serializable: 7,
  keys_only: 8,
  count_only: 9,
  min_mod_revision: 10,
  max_mod_revision: 11,
  min_create_revision: 12,
  max_create_revision: 13,
} as const;
export const RANGE_RESPONSE_FIELDS = { kvs: 2, more: 3, count: 4 } as const;
export const RANGE_STREAM_RESPONSE_FIELDS = { range_response: 1 } as const;
export const PUT_REQUEST_FIELDS = {
  key: 1,
  value: 2,
  lease: 3,
  prev_kv: 4,
  ignore_value: 5,
  ignore_lease: 6,
} as const;
export const PUT_RESPONSE_FIELDS = { prev_kv: 2 } as const;
export const DELETE_RANGE_REQUEST_FIELDS = { key: 1, range_end: 2, prev_kv: 3 } as const;
export const DELETE_RANGE_RESPONSE_FIELDS = { deleted: 2, prev_kvs: 3 } as const;
export const COMPARE_FIELDS = {
  result: 1,
  target: 2,
  key: 3,
  version: 4,
  create_revision: 5,
  mod_revision: 6,
  value: 7,
  lease: 8,
  range_end: 64,
} as const;
export const TXN_REQUEST_FIELDS = { compare: 1, success: 2, failure: 3 } as const;
export const TXN_RESPONSE_FIELDS = { succeeded: 2, responses: 3 } as const;
export const WATCH_REQUEST_FIELDS = { create_request: 1, cancel_request: 2, progress_request: 3 } as const;
export const WATCH_CREATE_REQUEST_FIELDS = {
  key: 1,
  range_end: 2,
  start_revision: 3,
  progress_notify: 4,
  filters: 5,
  prev_kv: 6,
  watch_id: 7,
  fragment: 8,
} as const;
export const WATCH_CANCEL_REQUEST_FIELDS = { watch_id: 1 } as const;
export const WATCH_RESPONSE_FIELDS = {
  watch_id: 2,
  created: 3,
  canceled: 4,
  compact_revision: 5,
  cancel_reason: 6,
  fragment: 7,
  events: 11,
} as const;
export const LEASE_KEEP_ALIVE_REQUEST_FIELDS = { ID: 1 } as const;
export const LEASE_KEEP_ALIVE_RESPONSE_FIELDS = { ID: 2, TTL: 3 } as const;
export const LEASE_TIME_TO_LIVE_RESPONSE_FIELDS = { ID: 2, TTL: 3, grantedTTL: 4, keys: 5 } as const;
export const SNAPSHOT_RESPONSE_FIELDS = { remaining_bytes: 2, blob: 3, version: 4 } as const;
