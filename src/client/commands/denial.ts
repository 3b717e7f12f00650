/** Adds the keys and the user to "permission denied". etcd's text is fixed, and names neither. */
import { RaftKvError } from "../../base/errors.ts";
import { RPCS } from "../core/rpcs.ts";
import type { FrontendConnection } from "./frontend-connection.ts";
import { describeKeys } from "./key-text.ts";

const MAX_NAMED_RANGES = 5;
/** Matches the denials of etcd's API and of RaftKV's API, but not the errors of a missing login. */
const DENIAL_PATTERN = /permission denied$|^no role of /;

/**
 * Resolves to an error that names the keys of `request` and the user, if `failure` is a denial. Otherwise resolves to
 * `failure`. `request` is a request of etcd's API, or the result of `keyFieldsOf`.
 */
export async function explainDenial(
  failure: unknown,
  connection: FrontendConnection,
  request: object,
): Promise<unknown> {
  const isDenied = failure instanceof Error && "code" in failure && failure.code === "permissionDenied";
  if (!isDenied || !DENIAL_PATTERN.test(failure.message)) return failure;
  const rights = await connection.call(RPCS.whoAmI, {}).catch(() => null);
  const hasUser = rights?.authEnabled === true && rights.user !== "";
  const why = hasUser ? `: no role of the user ${rights.user} permits this` : "";
  return new RaftKvError("permissionDenied", `permission denied${forKeysOf(request)}${why}`, {
    cause: failure.cause,
  });
}

function forKeysOf(request: object): string {
  const all = [...new Set(describeRangesIn(request))];
  if (all.length === 0) return "";
  const named = all.slice(0, MAX_NAMED_RANGES).join(", ");
  const more = all.length > MAX_NAMED_RANGES ? ` and ${all.length - MAX_NAMED_RANGES} more` : "";
  return all.length === 1 ? ` for ${named}` : ` for at least one of ${named}${more}`;
}

/** Describes each key and range in a request, also in the comparisons and operations of a transaction. */
function describeRangesIn(message: unknown): readonly string[] {
  if (typeof message !== "object" || message === null || message instanceof Uint8Array) return [];
  if (!("key" in message) || !(message.key instanceof Uint8Array))
    return Object.values(message).flatMap(describeRangesIn);
  const end = "range_end" in message && message.range_end instanceof Uint8Array ? message.range_end : [];
  const text = describeKeys({ key: Buffer.from(message.key), range_end: Buffer.from(end) });
  return [end.length === 0 ? `the key ${text}` : text];
}
