/** Implements `delete`. */
import { parseIntegerArgument, rejectUnknownOptions } from "./arguments.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { invalidArgument } from "../core/errors.ts";
import { responseRevision } from "../core/rpcs.ts";
import { sendGuardedTxn, transactionRequest } from "./transaction.ts";
import type { Bytes, Condition, ConditionalDeleteOptions, Keys, Store } from "./types.ts";
import type { Codec } from "./values.ts";

export function createDeleteMethod<Value, Input>(
  connection: FailoverConnection,
  codec: Codec<Value, Input>,
): Store<Value, Input>["delete"] {
  return (async (keys: Bytes | Keys, options: Partial<ConditionalDeleteOptions> = {}) => {
    rejectUnknownOptions(options, "guard", "ifRevision");
    const isConditional = "ifRevision" in options;
    const compare = isConditional ? [conditionOnRevision<Input>(keys, options.ifRevision)] : [];
    const request = await transactionRequest({ compare, success: [{ delete: keys }] }, codec);
    const response = await sendGuardedTxn(
      connection,
      request,
      options.guard,
      connection.newTimeBudget(options),
    );
    const result = {
      revision: responseRevision(response),
      deleted: Number(response.responses[0]?.response_delete_range?.deleted ?? 0),
    };
    return isConditional ? { ...result, succeeded: response.succeeded } : result;
  }) as Store<Value, Input>["delete"];
}

function conditionOnRevision<Input>(keys: Bytes | Keys, ifRevision: number | undefined): Condition<Input> {
  // `entry?.modRevision` of a missing key must not make the deletion unconditional.
  if (ifRevision === undefined) throw invalidArgument("ifRevision is undefined: give the key's modRevision");
  const key = typeof keys === "string" || keys instanceof Uint8Array ? keys : keys?.key;
  if (key === undefined) throw invalidArgument("ifRevision is for one key, and does not work with a prefix");
  return { key, modRevision: parseIntegerArgument(ifRevision, "ifRevision", 0) };
}
