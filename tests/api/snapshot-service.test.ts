import { expect, test } from "bun:test";
import { CallRecord } from "../../src/net/grpc/server/call-record.ts";
import { serveSnapshotRpc, type SnapshotContext } from "../../src/api/etcd/cluster/snapshot-service.ts";
import type { ReadReadiness } from "../../src/engine/node/linearizable-reads.ts";
import type { RaftStatus } from "../../src/engine/raft/status.ts";
import type { ServerCall } from "../../src/net/grpc/server/server-call.ts";
import { FairScheduler } from "../../src/net/grpc/server/turn-queue.ts";
import { put } from "../engine/kv/command-arbitrary.ts";
import { machineAfter } from "../engine/kv/machines.ts";
import { MEMBERS } from "../engine/storage/sample-log.ts";

interface Situation extends Partial<RaftStatus> {
  readonly isReady?: boolean;
  readonly isCatchingUp?: boolean;
  readonly isDrained?: boolean;
  readonly needsLeader?: boolean;
  /** The store asks for its space so long after the client's last chunk. */
  readonly pressed?: readonly [pressure: "near" | "reached", afterMs: number];
}

/** Resolves to the warnings, and then the outcome. Timers fire as soon as nothing else happens. */
async function outcomeIn(situation: Situation): Promise<string> {
  const { isReady = false, isCatchingUp = false, isDrained = true, needsLeader = false } = situation;
  const status = { role: "follower", leaderId: null, diskFull: false, configuration: MEMBERS, ...situation };
  const readiness: ReadReadiness = isReady ? { kind: "ready" } : { kind: "notLeader", leaderId: null };
  const machine = machineAfter([put("a", "1")]);
  const events: string[] = [];
  let nowMs = 0;
  const context = {
    machine,
    clusterId: "c",
    queue: new FairScheduler(),
    hasLeader: () => status.leaderId !== null,
    node: {
      awaitLinearizableRead: async () => readiness,
      status: () => status,
      termAt: () => 1,
      logFeed: { isStandbyAwaitingFirstCopy: false },
    },
    authorizer: { isMemberCatchingUp: isCatchingUp, check() {}, authorOf: () => "" },
    audit: { recordDownload() {} },
    log: { warn: (message: string) => events.push(message) },
    clock: {
      nowMs: () => nowMs,
      setTimer(delayMs: number, action: () => void) {
        const timer = setImmediate(() => {
          nowMs += delayMs;
          action();
        });
        return { cancel: () => clearImmediate(timer) };
      },
    },
  };
  const { promise, resolve } = Promise.withResolvers<string>();
  const call = {
    isDrained,
    remainingMs: null,
    connection: {},
    header: () => `${needsLeader}`,
    memory: {
      holdForStreamingHandler() {},
      runInsideGate: (_: unknown, work: () => unknown) => work(),
      keepInsideGate() {},
    },
    record: new CallRecord(),
    replenishWindow() {},
    chargeMemory() {},
    markHandlerRunning() {},
    send() {},
    sendPartOfMessage() {
      const [pressure, afterMs = 0] = situation.pressed ?? [];
      nowMs += afterMs;
      if (pressure !== undefined) machine.store.segments.pins.evictBefore(Infinity, pressure);
    },
    end: () => resolve("sent"),
    fail: ({ message }: Error) => resolve(message),
  };
  serveSnapshotRpc(context as unknown as SnapshotContext)[1](call as unknown as ServerCall).onMessage(
    Buffer.alloc(0),
  );
  events.push(await promise);
  expect(machine.store.segments.pins.oldestRevision).toBe(Infinity);
  return events.join("; ");
}

test.each<readonly [string, Situation, RegExp]>([
  ["with a leader", { isReady: true, leaderId: 1 }, /^sent$/],
  ["with a full disk", { isReady: true, leaderId: 1, diskFull: true }, /^sent$/],
  ["without a leader", {}, /^this member has no leader.*--consistency local"$/],
  ["without a leader, and with a full disk", { diskFull: true }, /^this member has no leader/],
  [
    "at the only voter, whose disk is full",
    { id: 0, diskFull: true, configuration: MEMBERS.slice(0, 1) },
    /sent$/,
  ],
  [
    "at a joining server, whose disk is full",
    { diskFull: true, configuration: [] },
    /^this member has no leader/,
  ],
  ["at a leader that cannot commit", { leaderId: 0, role: "leader", diskFull: true }, /may lack .*; sent$/],
  ["for a client that requires a leader", { needsLeader: true }, /^etcdserver: no leader$/],
  ["behind a leader", { leaderId: 1, diskFull: true }, /^this member lacks .* its disk is full/],
  ["at a member that has lost its data", { isCatchingUp: true }, /^this member lacks .* not caught up/],
  ["near a limit", { isReady: true, pressed: ["near", 100] }, /^sent$/],
  ["near a limit, for a slow client (W8)", { isReady: true, pressed: ["near", 3000] }, /was given up/],
  ["at a limit (W8)", { isReady: true, pressed: ["reached", 0] }, /was given up/],
  ["for a client that does not read (W8)", { isReady: true, isDrained: false }, /^the client has stopped/],
])("a snapshot %s", async (_, situation, expected) => {
  expect(await outcomeIn(situation)).toMatch(expected);
});
