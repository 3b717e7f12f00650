import * as fc from "fast-check";
import type { ByteString } from "../../../src/base/byte-string.ts";
import type {
  Command,
  DeduplicationIds,
  PutCommand,
  PutManyCommand,
  RetryIds,
} from "../../../src/engine/kv/commands/command.ts";
import type { RangeOperation } from "../../../src/engine/kv/txn/transaction.ts";

export const EVERY_KEY: RangeOperation = {
  kind: "range",
  range: { start: "", end: null },
  revision: 0,
  limit: 0,
  order: "none",
  sortBy: "key",
  serializable: false,
  countOnly: false,
  keysOnly: false,
  minModRevision: 0,
  maxModRevision: 0,
  minCreateRevision: 0,
  maxCreateRevision: 0,
};

interface Ids {
  readonly request?: readonly [clientId: number, requestId: number];
  /** `pending` is 1 by default. */
  readonly routed?: readonly [routerId: number, routerCall: number, pending?: number];
}

/** Returns a put, without ids by default: `put("k", "A", { request: [1, 1] })`. */
export function put(key: string, value: string, ids: Ids = {}): PutCommand {
  return { kind: "put", key, value, ...namesOf(ids) };
}

/** Returns a batch, without ids by default: `putMany([["k", "A"], ["l", "B"]])`. */
export function putMany(
  writes: readonly (readonly [key: string, value: string])[],
  ids: Ids = {},
): PutManyCommand {
  return { kind: "putMany", writes: writes.map(([key, value]) => ({ key, value })), ...namesOf(ids) };
}

function namesOf({ request, routed }: Ids): DeduplicationIds {
  return {
    request: request === undefined ? null : { clientId: request[0], requestId: request[1] },
    routed: routed === undefined ? null : routedCall(...routed),
  };
}

export function routedCall(routerId: number, routerCall: number, pending = 1): RetryIds {
  return { routerId, routerCall, pending };
}

/** Any bytes, and names that every JavaScript object has. */
export const anyBytes: fc.Arbitrary<ByteString> = fc.oneof(
  fc.uint8Array({ maxLength: 8 }).map((bytes) => Buffer.from(bytes).toString("latin1")),
  fc.constantFrom("__proto__", "constructor", "hasOwnProperty", "\0", "\n", '"', "\xff"),
);

const few = fc.integer({ min: 0, max: 3 });

const collidingCall: fc.Arbitrary<RetryIds> = fc
  .record({
    routerId: few,
    routerCall: fc.integer({ min: 1, max: 12 }),
    behind: fc.oneof(fc.integer({ min: 0, max: 3 }), fc.constant(12)),
  })
  .map(({ routerId, routerCall, behind }) =>
    routedCall(routerId, routerCall, Math.max(1, routerCall - behind)),
  );

const collidingWrite = {
  key: fc.constantFrom("a", "b", "__proto__", "\xff"),
  value: fc.constantFrom("", "A", "B", "\xfe", "\xff"),
};

const collidingNames = {
  request: fc.option(fc.record({ clientId: few, requestId: few }), { freq: 4 }),
  routed: fc.option(collidingCall, { freq: 3 }),
};

/** Puts and batches with few different keys, values and ids, so that many are repeats. */
export const collidingCommand: fc.Arbitrary<Command> = fc.oneof(
  {
    weight: 3,
    arbitrary: fc.record({ kind: fc.constant("put" as const), ...collidingWrite, ...collidingNames }),
  },
  {
    weight: 1,
    arbitrary: fc.record({
      kind: fc.constant("putMany" as const),
      writes: fc.array(fc.record(collidingWrite), { minLength: 1, maxLength: 4 }),
      ...collidingNames,
    }),
  },
);

/** A log of such commands; null is an entry without a command. */
export const collidingLog: fc.Arbitrary<readonly (Command | null)[]> = fc.array(
  fc.option(collidingCommand, { freq: 10 }),
  { maxLength: 60, size: "max" },
);
