import { bytesOf, keyOf, requireOptions } from "./arguments.ts";
import { budgetOf, onAbort } from "../client-core/budget.ts";
import type { Connection } from "../client-core/connection.ts";
import { endable } from "./endable.ts";
import { KvError } from "../client-core/errors.ts";
import { CLOSE_MS, Holdings } from "./holdings.ts";
import {
  acquire,
  acquireIfFree,
  firstIn,
  leaderOf,
  observe,
  requireName,
  type Contender,
  type HeldLock,
} from "./locks.ts";
import { HeldRegistration } from "./registration.ts";
import { newStore } from "./store.ts";
import { Turns } from "./turns.ts";
import type { CallOptions, Client, CloseOptions, LeaseOptions } from "./types.ts";
import { BYTES, TEXT, jsonCodec } from "./values.ts";
import { warn } from "./warning.ts";

export function newClient(connection: Connection): Client {
  const holdings = new Holdings(connection);
  const { closing } = holdings;
  const turns = new Turns();

  const contenderOf = (name: string, value: string, { ttl }: LeaseOptions): Contender => {
    requireName(name);
    return { connection, name, value, newLease: (budget) => holdings.newLease(ttl, budget) };
  };

  /**
   * Aborts the lock's signal when the client closes or the caller aborts. A timeout signal is ignored: it limits only
   * the acquisition.
   */
  const forwardAborts = (lock: HeldLock, { signal }: CallOptions): HeldLock => {
    const forgetCaller = onAbort(signal, () => {
      if (signal?.reason?.name !== "TimeoutError") lock.abort(signal?.reason);
    });
    const forgetClosing = onAbort(closing, () =>
      lock.abort(
        new KvError("lockLost", `the client of the lock ${lock.guard.key} is closing`, {
          cause: closing.reason,
        }),
      ),
    );
    onAbort(lock.signal, forgetCaller);
    onAbort(lock.signal, forgetClosing);
    return lock;
  };

  const waitForLock = async (name: string, value: string, options: LeaseOptions): Promise<HeldLock> => {
    const contender = contenderOf(name, value, options);
    const lock = await holdings.untilClosing(budgetOf(options, Infinity), (budget) =>
      acquire(contender, budget),
    );
    return forwardAborts(lock, options);
  };

  const campaign = async (name: string, value: string, options: LeaseOptions = {}): Promise<HeldLock> => {
    requireOptions(options, "ttl");
    return holdings.keep(await waitForLock(name, value, options));
  };

  // `close` accepts unknown options, because as an event listener it gets arguments such as "SIGTERM".
  const close = async (options?: CloseOptions): Promise<void> =>
    holdings.close(budgetOf({ timeoutMs: options?.timeoutMs }, CLOSE_MS).deadline);

  return {
    ...newStore(connection, TEXT, holdings, turns),
    bytes: newStore(connection, BYTES, holdings, turns),
    json: (schema) => newStore(connection, jsonCodec(schema), holdings, turns),
    async lease(options = {}) {
      requireOptions(options, "ttl");
      const lease = await holdings.newLease(options.ttl, connection.budgetOf(options));
      onAbort(lease.lost, () => warn(lease.lost.reason.message));
      return lease;
    },
    async register(key, value, options = {}) {
      requireOptions(options, "ttl");
      const { ttl } = options;
      return HeldRegistration.register(
        {
          connection,
          key: keyOf(key),
          value: bytesOf(value, "a value"),
          newLease: (budget, current) => holdings.newLease(ttl, budget, current),
        },
        connection.budgetOf(options),
      );
    },
    lock: (name, options) => campaign(name, "", options),
    async tryLock(name, options = {}) {
      requireOptions(options, "ttl", "value");
      const contender = contenderOf(name, options.value ?? "", options);
      const lock = await holdings.untilClosing(connection.budgetOf(options), (budget) =>
        acquireIfFree(contender, budget),
      );
      return lock && holdings.keep(forwardAborts(lock, options));
    },
    async withLock(name, work, options = {}) {
      requireOptions(options, "ttl", "value");
      return holdings.keepDuring(await waitForLock(name, options.value ?? "", options), work);
    },
    campaign,
    leader: async (name, options = {}) => leaderOf((await firstIn(connection, name, options))[0]),
    observe: (name, options = {}) =>
      endable(options.signal, (signal) => observe(connection, name, { ...options, signal }), closing),
    close,
    [Symbol.asyncDispose]: close,
  };
}
