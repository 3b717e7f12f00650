import { parseBytesArgument, parseKeyArgument, rejectUnknownOptions } from "./arguments.ts";
import { newTimeBudget, subscribeToAbort } from "../core/budget.ts";
import type { FailoverConnection } from "../core/connection.ts";
import { abortableGenerator } from "./abortable-generator.ts";
import { KvError } from "../core/errors.ts";
import { DEFAULT_CLOSE_TIMEOUT_MS, ClientResources } from "./client-resources.ts";
import {
  waitToAcquireLock,
  acquireIfFree,
  readLockQueueHead,
  electionLeaderOf,
  observe,
  requireLockName,
  type LockContender,
  type HeldLock,
} from "./locks.ts";
import { KeptAliveRegistration } from "./registration.ts";
import { newStore } from "./store.ts";
import { UpdateQueues } from "./update-queues.ts";
import type { Bytes, CallOptions, Client, CloseOptions, LeaseOptions, Store, View } from "./types.ts";
import { BYTES_CODEC, TEXT_CODEC, withKeyPrefix, type Codec } from "./values.ts";
import { jsonCodec } from "./json/codec.ts";
import { warn } from "./warning.ts";

export function newClient(connection: FailoverConnection): Client {
  const resources = new ClientResources(connection);
  const { closingSignal } = resources;
  const updateQueues = new UpdateQueues();

  const newView = (text: Codec<string, Bytes>): View => {
    const storeOf = <Value, Input>(codec: Codec<Value, Input>): Store<Value, Input> =>
      newStore(connection, { ...codec, keyPrefix: text.keyPrefix }, resources, updateQueues);
    return {
      ...storeOf(text),
      bytes: storeOf(BYTES_CODEC),
      json: (schema) => storeOf(jsonCodec(schema)),
      withPrefix: (prefix) => newView(withKeyPrefix(text, prefix)),
    };
  };

  const contenderOf = (name: string, value: string, { ttl }: LeaseOptions): LockContender => {
    requireLockName(name);
    return { connection, name, value, newLease: (budget) => resources.grantLease(ttl, budget) };
  };

  /**
   * Aborts the lock's signal when the client closes or the caller's signal aborts. An abort from `AbortSignal.timeout`
   * is ignored, because that timeout limits only the wait for the lock.
   */
  const forwardAborts = (lock: HeldLock, { signal }: CallOptions): HeldLock => {
    const forgetCaller = subscribeToAbort(signal, () => {
      if (signal?.reason?.name !== "TimeoutError") lock.abort(signal?.reason);
    });
    const forgetClosing = subscribeToAbort(closingSignal, () =>
      lock.abort(
        new KvError("lockLost", `the client of the lock ${lock.guard.key} is closing`, {
          cause: closingSignal.reason,
        }),
      ),
    );
    subscribeToAbort(lock.signal, forgetCaller);
    subscribeToAbort(lock.signal, forgetClosing);
    return lock;
  };

  const waitForLock = async (name: string, value: string, options: LeaseOptions): Promise<HeldLock> => {
    const contender = contenderOf(name, value, options);
    const lock = await resources.runAndAbortOnClose(newTimeBudget(options, Infinity), (budget) =>
      waitToAcquireLock(contender, budget),
    );
    return forwardAborts(lock, options);
  };

  const campaign = async (name: string, value: string, options: LeaseOptions = {}): Promise<HeldLock> => {
    rejectUnknownOptions(options, "ttl");
    return resources.trackUnscopedLock(await waitForLock(name, value, options));
  };

  // `close` does not reject unknown options, because it may be used as an event listener, and then gets an argument
  // such as "SIGTERM".
  const close = async (options?: CloseOptions): Promise<void> =>
    resources.close(newTimeBudget({ timeoutMs: options?.timeoutMs }, DEFAULT_CLOSE_TIMEOUT_MS).deadline);

  return {
    ...newView(TEXT_CODEC),
    async lease(options = {}) {
      rejectUnknownOptions(options, "ttl");
      const lease = await resources.grantLease(options.ttl, connection.newTimeBudget(options));
      subscribeToAbort(lease.lostSignal, () => warn(lease.lostSignal.reason.message));
      return lease;
    },
    async register(key, value, options = {}) {
      rejectUnknownOptions(options, "ttl");
      const { ttl } = options;
      return KeptAliveRegistration.register(
        {
          connection,
          key: parseKeyArgument(key),
          value: parseBytesArgument(value, "a value"),
          newLease: (budget, current) => resources.grantLease(ttl, budget, current),
        },
        connection.newTimeBudget(options),
      );
    },
    lock: (name, options) => campaign(name, "", options),
    async tryLock(name, options = {}) {
      rejectUnknownOptions(options, "ttl", "value");
      const contender = contenderOf(name, options.value ?? "", options);
      const lock = await resources.runAndAbortOnClose(connection.newTimeBudget(options), (budget) =>
        acquireIfFree(contender, budget),
      );
      return lock && resources.trackUnscopedLock(forwardAborts(lock, options));
    },
    async withLock(name, work, options = {}) {
      rejectUnknownOptions(options, "ttl", "value");
      return resources.holdLockDuring(await waitForLock(name, options.value ?? "", options), work);
    },
    campaign,
    leader: async (name, options = {}) =>
      electionLeaderOf((await readLockQueueHead(connection, name, options))[0]),
    observe: (name, options = {}) =>
      abortableGenerator(
        options.signal,
        (signal) => observe(connection, name, { ...options, signal }),
        closingSignal,
      ),
    close,
    [Symbol.asyncDispose]: close,
  };
}
