import { parseIntegerArgument, parseKeyArgument, rejectUnknownOptions } from "./arguments.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { KvError } from "../core/errors.ts";
import type { ClientResources } from "./client-resources.ts";
import { createDeleteMethod } from "./delete.ts";
import { createPutMethod } from "./put.ts";
import { history, watch } from "./reading/changes.ts";
import { count, listEntries, listKeyNames } from "./reading/lists.ts";
import { LiveMirror } from "./reading/mirror.ts";
import { RPCS, responseRevision } from "../core/rpcs.ts";
import { transactionRequest } from "./transaction.ts";
import { remainingTtl, sendTxnWithTtls } from "./ttl.ts";
import type { UpdateQueues } from "./update-queues.ts";
import type { Store } from "./types.ts";
import { createUpdateMethod } from "./update.ts";
import { decodeKeyValue, withKeyPrefix, type Codec } from "./values.ts";

/**
 * Returns the key-value methods for one codec.
 *
 * Watches end as soon as the client begins to close. `close` waits for `withLock` callbacks, and a callback that is
 * reading a watch might never return while the watch is open.
 */
export function newStore<Value, Input>(
  connection: FailoverConnection,
  codec: Codec<Value, Input>,
  resources: ClientResources,
  updateQueues: UpdateQueues,
): Store<Value, Input> {
  const store: Store<Value, Input> = {
    async get(key, options = {}) {
      rejectUnknownOptions(options, "revision");
      const request = {
        key: parseKeyArgument(key, codec.keyPrefix),
        revision: parseIntegerArgument(options.revision, "revision"),
      };
      const [kv] = (await connection.read(RPCS.range, request, connection.newTimeBudget(options))).kvs;
      return kv && decodeKeyValue(kv, codec);
    },

    async ttl(key, options = {}) {
      rejectUnknownOptions(options);
      return remainingTtl(
        connection,
        parseKeyArgument(key, codec.keyPrefix),
        connection.newTimeBudget(options),
      );
    },

    put: createPutMethod(connection, codec),

    delete: createDeleteMethod(connection, codec),

    update: createUpdateMethod(connection, codec, updateQueues),

    async transaction(transaction, options = {}) {
      rejectUnknownOptions(options, "guard");
      const budget = connection.newTimeBudget(options);
      const response = await sendTxnWithTtls(
        connection,
        await transactionRequest(transaction, codec),
        options.guard,
        budget,
      );
      const kvs = response.responses.map((each) => each.response_range?.kvs[0]);
      const entries = await Promise.all(kvs.map((kv) => kv && decodeKeyValue(kv, codec))).catch(
        (error: KvError) => error,
      );
      return {
        succeeded: response.succeeded,
        revision: responseRevision(response),
        // An invalid value throws only when `results` is read. The call itself must succeed, because the transaction
        // has taken effect.
        get results() {
          if (entries instanceof KvError) throw entries;
          return entries;
        },
      };
    },

    list: (options) => listEntries(connection, options, codec),
    keys: (options) => listKeyNames(connection, options, codec),
    count: (options) => count(connection, options, codec.keyPrefix),
    mirror: (options) => LiveMirror.open(connection, options, codec),
    watch: (options) => watch(connection, options, codec, resources.closingSignal),
    history: (options) => history(connection, options, codec),
    withPrefix: (prefix) => newStore(connection, withKeyPrefix(codec, prefix), resources, updateQueues),
  };
  return {
    ...store,
    put: resources.wrapWriteSoCloseWaitsForIt(store.put),
    delete: resources.wrapWriteSoCloseWaitsForIt(store.delete),
    update: resources.wrapWriteSoCloseWaitsForIt(store.update),
    transaction: resources.wrapWriteSoCloseWaitsForIt(store.transaction),
  };
}
