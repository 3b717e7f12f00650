/**
 * The step accounting-memory of `make scale`. It feeds the accounting of a member in this process, in virtual time, and prints the
 * largest growth of the heap after a collection. In the resident memory of a real member, garbage and connections would hide it.
 */
import { heapStats } from "bun:jsc";
import { LoadAccounting } from "../../src/api/load/accounting.ts";
import { FinishedCallPublisher, type CallingClient } from "../../src/api/load/finished-calls.ts";
import type { Authenticator } from "../../src/auth/identity.ts";
import type { ServerCall } from "../../src/net/grpc/server/server-call.ts";
import { STATUS } from "../../src/net/grpc/status.ts";
import { TOP_COMMAND_MAX_SAMPLING_SECONDS } from "../../src/net/wire/arguments.ts";
import type { GoalResult } from "./scale-table.ts";
import { CallRecord } from "../../src/net/grpc/server/call-record.ts";

const CLIENTS = 10_000;
const PREFIXES = 1_000_000;
/** More than the accounting keeps. */
const SECONDS = 40;
/** Calls of this size are all counted, and not only a sample of them. */
const ANSWER_BYTES = 64 * 1024;
const BOUND_MB = 20;

class ManyClients extends FinishedCallPublisher {
  number = 0;

  override clientOf(): CallingClient {
    const { number } = this;
    return {
      address: `10.0.${number >> 8}.${number & 255}`,
      port: 40_000,
      user: `service-account-${number}`,
    };
  }
}

/** Returns a Range of a key with a directory of its own, at one of four depths. */
function callOf(index: number): ServerCall {
  const own = Bun.hash(String(index)).toString(36);
  const key = `${["/", "/registry/", "/registry/pods/", `/tenants/${index % CLIENTS}/jobs/`][index % 4]}${own}/${"x".repeat(60)}`;
  const request = Buffer.from(`\n${String.fromCharCode(key.length)}${key}`);
  return {
    record: Object.assign(new CallRecord(), {
      request,
      receivedBytes: request.length,
      sentBytes: ANSWER_BYTES,
    }),
  } as unknown as ServerCall;
}

function heapMb(): number {
  Bun.gc(true);
  return heapStats().heapSize / 1e6;
}

const calls = new ManyClients({ authenticator: null as unknown as Authenticator });
const timers: (() => void)[] = [];
let nowMs = 0;
const beforeMb = heapMb();
const accounting = new LoadAccounting({
  finishedCallPublisher: calls,
  clock: {
    setTimer(_delayMs, action) {
      timers.push(action);
      return { cancel() {} };
    },
  },
  nowEpochMs: () => nowMs,
  randomInt: (min, max) => min + Math.floor(Math.random() * (max - min + 1)),
});

let grownMb = 0;
for (let index = 0; index < PREFIXES; index++) {
  calls.number = index % CLIENTS;
  calls.reportCallEnded("/etcdserverpb.KV/Range", callOf(index), STATUS.ok, 1);
  // Four times in a second, because the tables shrink whenever they are full.
  if ((index + 1) % (PREFIXES / SECONDS / 4) !== 0) continue;
  grownMb = Math.max(grownMb, heapMb() - beforeMb);
  nowMs += 250;
  if (nowMs % 1000 === 0) for (const action of timers.splice(0)) action();
}

const counted = accounting.recentLoad(TOP_COMMAND_MAX_SAMPLING_SECONDS).tables.total.calls;
const row: GoalResult = {
  what: "heap of the accounting, with 10,000 clients and a million distinct prefixes",
  goal: `≤ ${BOUND_MB} MB`,
  measured: `${grownMb.toFixed(1)} MB, with ${counted} calls in the last ${TOP_COMMAND_MAX_SAMPLING_SECONDS} s`,
  isMet: grownMb <= BOUND_MB && counted === (PREFIXES / SECONDS) * TOP_COMMAND_MAX_SAMPLING_SECONDS,
};
process.stdout.write(`${JSON.stringify(row)}\n`);
