/** Commands on both sides of each limit of the release 08cada9. The numbers are spelled out: they must not follow today's code. */
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { KvOperation } from "../../../../src/engine/kv/txn/transaction.ts";
import { alarm, all, auth, call, compact, grant, IDS, nested, put, run, set, times } from "./commands.ts";
import { ALL_KEYS } from "./replay.ts";

const KEYS_ONLY: KvOperation = { ...ALL_KEYS, keysOnly: true };
const REQUEST: Command = { ...put("a", 1), request: { clientId: 1, requestId: 1 } };

/** 127 ranges of the long key and the former value of "b" count exactly 32 MiB, and `extra` bytes. */
function largeResult(extra: number): Command[] {
  const ranges = times(127, () => ({ ...KEYS_ONLY, range: { start: "a", end: "b" } }));
  return [
    put("a".repeat(300), 262_144 - 300),
    put("b", 262_144 - 256 + extra),
    run(all(...ranges, set("b"))),
  ];
}

/** For numbers, see Step. */
export const LOGS: Readonly<Record<string, readonly (Command | number)[]>> = {
  "the size of a result": [...largeResult(0), ...largeResult(1)],
  "the largest and the deepest transaction": [
    run(all(...times(128, (at) => set(`k${at}`)))),
    run(nested(128)),
  ],
  "keys and values beyond the default limits": [put("k".repeat(4097), 1_048_577)],
  "the size of a remembered answer": [1009, 1010].flatMap((length) => [
    put("a", length),
    call(1, length, 1, run(set("a"))),
    call(1, length, 1, run(set("a"))),
  ]),
  "the number of sessions": [
    call(1, 2, 2),
    ...times(1023, (at) => call(at + 2, 1, 1)),
    call(1, 1, 1, put("a", 1)),
    call(2000, 1, 1),
    call(1, 1, 1, put("a", 2)),
  ],
  "how many calls one call releases": [
    call(1, 1024, 1),
    call(1, 1025, 1),
    call(1, 2000, 2000),
    call(1, 1024, 1),
    call(1, 1025, 1),
  ],
  "the retry window": [REQUEST, call(1, 1, 1), 65_535, REQUEST, call(1, 1, 1), 1, REQUEST, call(1, 1, 1)],
  alarms: [
    alarm(2, true),
    put("a", 1),
    grant(7n),
    alarm(1, true),
    REQUEST,
    grant(8n),
    run(all({ kind: "delete", range: ALL_KEYS.range, wantsFormer: true })),
    alarm(1, false),
    REQUEST,
  ],
  "leases, batches and compaction": [
    grant(2n),
    grant(0n),
    grant(2n),
    run(set("a", 2n)),
    run(set("b", 3n)),
    run(set("c", 4n)),
    { kind: "revokeLease", lease: 2n, ...IDS },
    { kind: "putMany", writes: times(3, (at) => ({ key: `k${at % 2}`, value: `${at}` })), ...IDS },
    ...[3, 3, 6].map(compact),
    ...[2, 3, 5, 6].map((revision) => run(all({ ...ALL_KEYS, revision }))),
  ],
  "users and roles": [
    ...["ann", "root"].flatMap((user) => [
      auth({ kind: "addUser", user, passwordHash: "hash" }),
      auth({ kind: "enable", tokenKey: "key" }),
      auth({ kind: "grantRole", user, role: user }),
      auth({ kind: "enable", tokenKey: "key" }),
      auth({ kind: "deleteUser", user }),
    ]),
    auth({ kind: "addRole", role: "reader" }),
    auth({ kind: "grantPermission", role: "reader", range: ALL_KEYS.range, access: "read" }),
  ],
};
