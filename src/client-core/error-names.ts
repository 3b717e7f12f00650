/**
 * Maps error texts to short names, so that no caller matches texts itself. etcd distinguishes many errors only by their
 * texts, which are part of its API.
 */
import { REFUSALS, type EtcdErrorText } from "../net/wire/etcd-errors.ts";

const SHARED_TEXTS = {
  ...REFUSALS,
  noLeader: "no leader",
  notLeader: "not leader",
  authOff: "authentication is not enabled",
  wrongPassword: "authentication failed, invalid user ID or password",
  noUser: "user name is empty",
  invalidToken: "invalid auth token",
  denied: "permission denied",
} as const satisfies Record<string, EtcdErrorText>;

/** The error texts that only etcd sends. */
const ETCD_TEXTS = {
  learner: "rpc not supported for learner",
  oldToken: "revision of auth store is old",
  passwordless: "authentication failed, password was given for no password user",
} as const;

/** Patterns for errors whose text varies. gRPC libraries send "messageTooLarge", and members send the others. */
const PATTERNS = [
  ["historyCompacted", /^revision \d+ is compacted:/],
  ["messageTooLarge", /^[\w: ]*message [\w ]*larger than /],
  // Unlike etcd's exact text, "noLeader", this name does not prove that a write had no effect.
  ["leaderUnknown", /no leader/],
] as const;

export type ErrorName = keyof typeof SHARED_TEXTS | keyof typeof ETCD_TEXTS | (typeof PATTERNS)[number][0];

const NAMES: ReadonlyMap<string, ErrorName> = new Map(
  Object.entries({ ...SHARED_TEXTS, ...ETCD_TEXTS }).map(([name, text]) => [text, name as ErrorName]),
);

/** Matches the prefixes of an error text: the gRPC status in a watch's `cancel_reason`, and the name of etcd's Go package. */
const PREFIXES = /^(rpc error: code = \w+ desc = )?(etcdserver: |auth: )?/;

/** Returns the ErrorName for a gRPC status message or a watch's `cancel_reason`, or null for an unknown text. */
export function errorNameOf(message: string): ErrorName | null {
  const text = message.replace(PREFIXES, "");
  return NAMES.get(text) ?? PATTERNS.find(([, pattern]) => pattern.test(text))?.[0] ?? null;
}
