/**
 * Maps error texts to short names, so that no caller matches texts itself. etcd distinguishes many errors only by their
 * texts, which are part of its API.
 */
import { ETCD_TEXT_BY_REFUSAL, type EtcdErrorText } from "../../net/wire/etcd-errors.ts";

const ERROR_TEXTS_SHARED_WITH_ETCD = {
  ...ETCD_TEXT_BY_REFUSAL,
  noLeader: "no leader",
  notLeader: "not leader",
  authOff: "authentication is not enabled",
  wrongPassword: "authentication failed, invalid user ID or password",
  noUser: "user name is empty",
  invalidToken: "invalid auth token",
  denied: "permission denied",
} as const satisfies Record<string, EtcdErrorText>;

/** The error texts that only etcd sends. */
const ETCD_ONLY_ERROR_TEXTS = {
  learner: "rpc not supported for learner",
  oldToken: "revision of auth store is old",
  passwordless: "authentication failed, password was given for no password user",
} as const;

/** Patterns for errors whose text varies. The text for "messageTooLarge" comes from gRPC libraries, the others from members. */
const ERROR_TEXT_PATTERNS = [
  ["historyCompacted", /^revision \d+ is compacted:/],
  ["messageTooLarge", /^[\w: ]*message [\w ]*larger than /],
  // etcd's exact "no leader" error is named "noLeader", and guarantees that the write had no effect. Other texts that
  // contain those words give no such guarantee, so they get a different name.
  ["leaderUnknown", /no leader/],
] as const;

export type ErrorName =
  | keyof typeof ERROR_TEXTS_SHARED_WITH_ETCD
  | keyof typeof ETCD_ONLY_ERROR_TEXTS
  | (typeof ERROR_TEXT_PATTERNS)[number][0];

const ERROR_NAME_BY_TEXT: ReadonlyMap<string, ErrorName> = new Map(
  Object.entries({ ...ERROR_TEXTS_SHARED_WITH_ETCD, ...ETCD_ONLY_ERROR_TEXTS }).map(([name, text]) => [
    text,
    name as ErrorName,
  ]),
);

/** Matches the prefixes of an error text: the gRPC status in a watch's `cancel_reason`, and the name of etcd's Go package. */
const ERROR_PREFIX_PATTERN = /^(rpc error: code = \w+ desc = )?(etcdserver: |auth: )?/;

/** Returns the ErrorName for a gRPC status message or a watch's `cancel_reason`, or null for an unknown text. */
export function errorNameOf(message: string): ErrorName | null {
  const text = message.replace(ERROR_PREFIX_PATTERN, "");
  return (
    ERROR_NAME_BY_TEXT.get(text) ?? ERROR_TEXT_PATTERNS.find(([, pattern]) => pattern.test(text))?.[0] ?? null
  );
}
