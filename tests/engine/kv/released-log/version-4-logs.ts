/** The logs of logs.ts at cluster version 4, and the commands that the release afa4fc6c has besides. */
import { encodeMessage } from "../../../../src/base/protobuf/message-writer.ts";
import type { ClusterInfoChange } from "../../../../src/engine/kv/cluster-info.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { singleKeyRange } from "../../../../src/engine/kv/key-range.ts";
import { encodeCopiedLease, encodeCopiedKeyVersion } from "../../../../src/engine/kv/standby/items.ts";
import { EMPTY_STANDBY_UPDATE, type StandbyUpdate } from "../../../../src/engine/kv/standby/standby-step.ts";
import { all, call, compact, grant, IDS, put, run, set, times } from "./commands.ts";
import { LOGS } from "./logs.ts";
import { ALL_KEYS } from "./replay.ts";

const CLIENT = 2 ** 51;
const LOCK_CLAIMS = 2 ** 50;
const NOON_MS = 1_798_372_800_000;

const info = (change: ClusterInfoChange): Command => ({ kind: "clusterInfo", change, ...IDS });
const putAt = (timeMs: number): Command => ({ ...put("a", 1), timeMs, author: "10.0.0.1" });
const rangeUpTo = (maxResultKeys: number): Command => ({
  kind: "operation",
  operation: all(ALL_KEYS, set("a")),
  maxResultKeys,
  ...IDS,
});
const step = (sequence: number, fields: Partial<StandbyUpdate>, ...items: Buffer[]): Command => ({
  kind: "standby",
  step: { ...EMPTY_STANDBY_UPDATE, agent: 7, sequence, items: Buffer.concat(items), ...fields },
  ...IDS,
});
const created = (key: string, revision: number, lease = 0): Buffer =>
  encodeCopiedKeyVersion(
    encodeMessage([
      [1, key],
      [2, revision],
      [3, revision],
      [4, 1],
      [5, "value"],
      [6, lease],
    ]),
  );
const deleted = (key: string, revision: number): Buffer =>
  encodeCopiedKeyVersion(
    encodeMessage([
      [1, key],
      [3, revision],
    ]),
  );

const NEW_LOGS: typeof LOGS = {
  "the limit of a result in its entry": [put("a", 1), put("b", 1), ...[1, 2, 3].map(rangeUpTo)],
  "times that go back, and a full block of stamps": [
    ...[0, -10_000, -10_001].map((ms) => putAt(NOON_MS + ms)),
    putAt(0),
    ...times(64, (at) => putAt(NOON_MS + at)),
  ],
  "saved TTLs": [
    { kind: "grantLease", lease: 1n, ttlSeconds: 600, ...IDS },
    { kind: "grantLease", lease: 2n, ttlSeconds: 600, ...IDS },
    {
      kind: "leaseTimes",
      savedTtls: [1n, 2n, 3n].map((id) => ({ id, grantIndex: 2, remainingSeconds: 300 })),
      ...IDS,
    },
  ],
  "members, limits and archives": [
    info({ kind: "member", id: 1, attributes: { name: "m1", isLearner: true } }),
    info({ kind: "limit", limit: { scope: "prefix", name: "a", keys: 0, isDryRun: false } }),
    info({ kind: "limit", limit: { scope: "user", name: "ann", writesPerSecond: 5, isDryRun: true } }),
    info({ kind: "noLimit", subject: { scope: "user", name: "ann" } }),
    ...["kept", "forgotten"].map((name) => info({ kind: "archive", name, isExpected: true })),
    info({ kind: "archive", name: "forgotten", isExpected: false }),
    put("a", 1),
    step(1, { action: "claim" }),
  ],
  "a client loses its session before a frontend": [
    call(1, 2, 2),
    call(CLIENT, 2, 2),
    ...times(1022, (at) => call(CLIENT + 1 + at, 1, 1)),
    call(CLIENT, 1, 1, put("a", 1)),
    call(2, 1, 1),
    call(1, 1, 1, put("a", 2)),
    call(CLIENT, 1, 1, put("a", 3)),
    call(CLIENT, 3, 3, put("a", 4)),
  ],
  "the life of a standby": [
    step(1, { action: "claim" }),
    step(2, { action: "stage" }, encodeCopiedLease({ id: 5n, ttlSeconds: 9 }), created("a", 2, 5)),
    step(3, { action: "load", parts: 1, revision: 3, compactedRevision: 2 }, created("b", 3)),
    put("c", 1),
    grant(1n),
    compact(3),
    step(4, {}, created("z", 4), deleted("b", 4), deleted("z", 4), created("unknown lease", 5, 6)),
    step(5, {}, created("after a gap", 7)),
    step(1, { action: "claim", agent: 8, formerAgent: 7 }),
    step(5, {}, created("of the former agent", 6)),
    step(2, { action: "open", agent: 8, revision: 5 }),
    put("c", 1),
  ],
};

export const VERSION_4_LOGS: typeof LOGS = Object.fromEntries(
  Object.entries({ ...LOGS, ...NEW_LOGS }).map(([name, log]) => [
    name,
    [info({ kind: "version", version: 4 }), ...log],
  ]),
);

/** The only field that release 95f98a20 adds to log entries. */
export const SELF_JOINED_LOGS: typeof LOGS = {
  "a member that has added itself": [
    info({ kind: "version", version: 4 }),
    info({ kind: "member", id: 3, attributes: { name: "m3", isLearner: true, isSelfJoined: true } }),
    info({ kind: "member", id: 3, attributes: { clientUrls: ["http://m3:2379"] } }),
  ],
};

const claim = (createRevision: number): Command => call(LOCK_CLAIMS, createRevision, 1, run(all()));
const leave = (key: string, createRevision: number): Command =>
  call(
    LOCK_CLAIMS,
    createRevision,
    1,
    run(all({ kind: "delete", range: singleKeyRange(key), wantsFormer: false })),
  );

/** Release 08ae288b adds no field to log entries, but a retry session that all members share. Its call ids are create revisions. */
export const LOCK_CLAIM_LOGS: typeof LOGS = {
  "only the first claim or deletion of a lock's key takes effect": [
    info({ kind: "version", version: 4 }),
    run(set("lock/a")),
    run(set("lock/b")),
    claim(3),
    leave("lock/b", 3),
    leave("lock/a", 2),
    claim(2),
  ],
};
