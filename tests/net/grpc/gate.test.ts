import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { Gate, GateClient, type Slot, type SlotStream } from "../../../src/net/grpc/gate.ts";

const MIB = 1024 * 1024;

let gate: Gate;

beforeEach(() => {
  jest.useFakeTimers();
  gate = new Gate({ laneBytes: 4 * MIB, perClientBytes: 2 * MIB, parkedBytes: 8 * MIB });
});

afterEach(() => jest.useRealTimers());

/** A call with an answer that waits for its client. */
class Call implements SlotStream {
  sentDataFrameCount = 0;
  unsentBytes = 0;
  isBlockedByPeer = true;
  isAborted = false;
  readonly slot: Slot;

  constructor(client: GateClient = new GateClient(gate), keptBytes: number = MIB) {
    this.slot = client.takeSlot(this, { keptBytes, chunkBytes: 0 }, () => {});
  }

  abortUnread(): void {
    this.isAborted = true;
  }
}

function open(count: number, client?: GateClient): Call[] {
  return Array.from({ length: count }, () => new Call(client));
}

function passSeconds(seconds: number, eachSecond: () => void = () => {}): void {
  for (let n = 0; n < seconds; n++) {
    eachSecond();
    jest.advanceTimersByTime(1000);
  }
}

const granted = (calls: readonly Call[]): number => calls.filter(({ slot }) => slot.isGranted).length;
const aborted = (calls: readonly Call[]): number => calls.filter(({ isAborted }) => isAborted).length;

const readAll = (calls: readonly Call[], frames = 1): void =>
  calls.forEach((call) => (call.sentDataFrameCount += frames));

test("I3: time frees no slot, and clients that read slowly keep their calls while no other work waits", () => {
  const calls = open(12);
  passSeconds(60, () => readAll(calls));
  expect([granted(calls), aborted(calls), gate.hasRecentlyStarved]).toEqual([12, 0, false]);
});

test("I4: if slow readers fill the gate, the newest give way, and the parked ones can finish", () => {
  const calls = open(20);
  const other = new Call();
  other.isBlockedByPeer = false;
  passSeconds(2, () => readAll(calls));
  expect([other.slot.isGranted, aborted(calls)]).toEqual([false, 0]);
  passSeconds(10, () => readAll(calls));
  expect([other.slot.isGranted, gate.hasRecentlyStarved]).toEqual([true, true]);
  passSeconds(60, () => readAll(calls));
  expect([granted(calls.slice(0, 8)), aborted(calls), gate.hasRecentlyStarved]).toEqual([8, 9, false]);
});

test("I4: a parked call gives way to one whose client reads much faster", () => {
  const slow = open(8);
  const fast = open(4);
  const other = new Call();
  passSeconds(10, () => (readAll(slow), readAll(fast, 100)));
  expect([other.slot.isGranted, aborted(slow), aborted(fast)]).toEqual([true, 1, 0]);
});

test("I4: slow readers lose no call for work that waits in the other lane", () => {
  const calls = open(12);
  passSeconds(1);
  const busy = Array.from({ length: 20 }, () => new Call(undefined, 200_000));
  for (const call of busy) call.isBlockedByPeer = false;
  passSeconds(60, () => readAll(calls));
  expect(aborted(calls)).toBe(0);
});

test("I4: a call whose answer is encoded holds only the unsent bytes", () => {
  const calls = open(50).map((call) => Object.assign(call, { isAnswerEncoded: true, unsentBytes: 100_000 }));
  passSeconds(60, () => readAll(calls));
  expect([granted(calls), aborted(calls)]).toEqual([50, 0]);
});

test("I3: work that has nothing to send yet keeps its call", () => {
  const calls = open(50);
  for (const call of calls) call.isBlockedByPeer = false;
  passSeconds(60);
  expect([granted(calls), aborted(calls)]).toEqual([12, 0]);
});

test("I4: clients that do not read lose their calls, but only as many as are in the way", () => {
  const unread = open(12);
  const other = new Call();
  passSeconds(2);
  expect([other.slot.isGranted, aborted(unread)]).toEqual([false, 0]);
  passSeconds(2);
  expect(other.slot.isGranted).toBe(true);
  passSeconds(60);
  expect(aborted(unread)).toBeWithin(1, 5);
});

test("I4: clients that do not read hold up no other while there is room for them", () => {
  const unread = open(4);
  const other = new Call();
  jest.advanceTimersByTime(100);
  expect(other.slot.isGranted).toBe(true);
  passSeconds(60);
  expect(aborted(unread)).toBe(0);
});

test("I4: a small call does not wait for large ones, even on their connection", () => {
  const client = new GateClient(gate);
  const large = [...open(20, client), ...open(20)];
  expect(granted(large)).toBe(4);
  expect(new Call(client, 10_000).slot.isGranted).toBe(true);
});

test("I3: a client may read its last call first", () => {
  const calls = open(8, new GateClient(gate));
  passSeconds(3);
  expect([granted(calls), aborted(calls)]).toEqual([8, 0]);
});

test("I3: a client that slowly reads more calls than fit, one by one, loses none", () => {
  const calls = open(30, new GateClient(gate));
  for (const call of calls) {
    expect(call.slot.isGranted).toBe(true);
    passSeconds(5, () => (call.sentDataFrameCount += 1));
    call.slot.release();
  }
  expect([aborted(calls), gate.parkedBytes, gate.largeLane.reservedBytes]).toEqual([0, 0, 0]);
});

test("I3: a client that waits for a call behind too many unread ones does not wait for ever", () => {
  const calls = open(30, new GateClient(gate));
  passSeconds(20);
  expect(calls.at(-1)?.slot.isGranted).toBe(true);
});

test("I4: one reading client of a proxy does not protect the unread calls of the others", () => {
  const proxy = new GateClient(gate);
  proxy.markAsProxy(16);
  const reading = new Call(proxy);
  const calls = open(20, proxy);
  passSeconds(10, () => (reading.sentDataFrameCount += 1));
  expect([reading.isAborted, calls.at(-1)?.slot.isGranted]).toEqual([false, true]);
});

test("I3: work that is too large to be parked ends no other call", () => {
  const unread = open(4);
  const sort = new Call(undefined, 20 * MIB);
  sort.isBlockedByPeer = false;
  const waiting = new Call();
  passSeconds(60);
  expect([sort.slot.isGranted, waiting.slot.isGranted, aborted(unread)]).toEqual([true, false, 0]);
  sort.slot.release();
  expect(waiting.slot.isGranted).toBe(true);
});
