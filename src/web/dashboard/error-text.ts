/** Rewords the errors of etcd's API, gRPC and the operating system, whose texts are made for programs. */
import type { EtcdErrorText } from "../../net/wire/etcd-errors.ts";

/** Matches the gRPC status in a watch's `cancel_reason`, a server's address, and the names of Go packages. */
const PREFIXES =
  /^(?:rpc error: code = \w+ desc = )?(?:(?<address>\S+:\d+): )?(?:(?:etcdserver|mvcc|auth|grpc): )*/;

const TIMED_OUT = "The cluster did not answer in time.";
const TOO_LARGE = "The request is larger than the cluster accepts.";

const ETCD_SENTENCES: Partial<Record<EtcdErrorText, string>> = {
  "permission denied": "Permission denied: your roles do not allow this, or your login has ended.",
  "user name is empty": "Log in to do this.",
  "authentication failed, invalid user ID or password": "The user name or the password is wrong.",
  "authentication is not enabled": "Authentication is turned off, so you need no login.",
  "key is not provided": "The key must not be empty.",
  "request is too large": TOO_LARGE,
  "requested lease not found": "The key's lease has ended.",
  "mvcc: required revision has been compacted": "That part of the history was compacted.",
  "mvcc: required revision is a future revision": "The cluster does not have that revision. Reload the page.",
  "mvcc: database space exceeded":
    'The cluster is out of space: a quota is reached, or a disk is full. "raftkv check" says what to do.',
  "corrupt cluster": 'The cluster has an alarm for damaged data. "raftkv check" says what to do.',
  "too many requests": "The cluster is overloaded, or a rate limit is reached. Try again later.",
  "no leader": "The cluster has no leader.",
  "not leader": "The leader has changed.",
  "leader changed": "The leader has changed.",
  "server stopped": "The member has stopped.",
  "request timed out": TIMED_OUT,
  "request timed out, possibly due to previous leader failure": "The leader failed before it answered.",
  "request timed out, possibly due to connection lost": "The connection to the leader was lost.",
};

const SENTENCE_BY_TEXT: ReadonlyMap<string, string> = new Map([
  ...Object.entries(ETCD_SENTENCES).map(
    ([text, sentence]) => [text.replace(PREFIXES, ""), sentence] as const,
  ),
  ["context deadline exceeded", TIMED_OUT],
  ["no answer in time", TIMED_OUT],
  ["the deadline has passed", TIMED_OUT],
  ["context canceled", "The call was cancelled."],
]);

/** Returns a server's error message in plain words. A message that is not known here only loses its technical prefixes. */
export function plainErrorText(message: string): string {
  const text = message.replace(PREFIXES, "");
  const address = PREFIXES.exec(message)?.groups?.["address"];
  if (/^[\w ]*message [\w ]*larger than /.test(text)) return TOO_LARGE;
  const errno = /^(?:\w+ )?(E(?:CONN[A-Z]+|[A-Z]+UNREACH|TIMEDOUT|NOTFOUND|PIPE))\b/.exec(text)?.[1];
  if (errno !== undefined) return `The connection to ${address ?? "a member"} has failed (${errno}).`;
  return SENTENCE_BY_TEXT.get(text) ?? (address === undefined ? text : `${address}: ${text}`);
}
