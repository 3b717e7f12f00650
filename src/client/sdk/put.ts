/** Implements `put`. */
import { parseIntegerArgument, rejectUnknownOptions } from "./arguments.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { invalidArgument } from "../core/errors.ts";
import { RPCS, responseRevision } from "../core/rpcs.ts";
import { requestLease } from "./lease.ts";
import { putOperation, transactionRequest } from "./transaction.ts";
import { sendTxnWithTtls } from "./ttl.ts";
import type { Bytes, ConditionalPutOptions, Store } from "./types.ts";
import type { Codec } from "./values.ts";

export function createPutMethod<Value, Input>(
  connection: FailoverConnection,
  codec: Codec<Value, Input>,
): Store<Value, Input>["put"] {
  return (async (key: Bytes, value: Input, options: Partial<ConditionalPutOptions> = {}) => {
    rejectUnknownOptions(options, "ttl", "lease", "guard", "ifRevision");
    const { ttl, lease, guard, ifRevision } = options;
    // `entry?.modRevision` of a missing key must not make the put unconditional.
    if ("ifRevision" in options && ifRevision === undefined)
      throw invalidArgument("ifRevision is undefined: give 0 for a key that must not exist");
    const budget = connection.newTimeBudget(options);
    if (ifRevision === undefined && guard === undefined) {
      const { request_put: put } = await putOperation({ put: key, value, ttl, lease }, codec);
      const leased =
        ttl === undefined ? put : { ...put, lease: (await requestLease(connection, ttl, budget)).ID };
      return { revision: responseRevision(await connection.write(RPCS.put, leased, budget)) };
    }
    const compare =
      ifRevision === undefined
        ? []
        : [{ key, modRevision: parseIntegerArgument(ifRevision, "ifRevision", 0) }];
    const request = await transactionRequest({ compare, success: [{ put: key, value, ttl, lease }] }, codec);
    const response = await sendTxnWithTtls(connection, request, guard, budget);
    const revision = responseRevision(response);
    return ifRevision === undefined ? { revision } : { revision, succeeded: response.succeeded };
  }) as Store<Value, Input>["put"];
}
