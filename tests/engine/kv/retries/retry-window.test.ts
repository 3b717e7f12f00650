import { describe, expect, test } from "bun:test";
import { FifoMap } from "../../../../src/engine/kv/retries/fifo-map.ts";
import { RETRY_WINDOW_CAPACITY_IN_WRITES } from "../../../../src/engine/kv/log-rules.ts";
import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { put } from "../command-arbitrary.ts";
import { longTest } from "../../../long-test.ts";

/** Applies the puts and returns their results. */
function results(puts: readonly ReturnType<typeof put>[], capacity?: number): string[] {
  const machine = new KvStateMachine(capacity);
  return puts.map((command, i) => machine.apply(i + 1, command).kind);
}

const request = [1, 1] as const;

const routed = (n: number) => [7, n] as const;

const write = (n: number, value = "A") => put("k", value, { request: [1, n] });

const call = (n: number) => put("k", "A", { routed: routed(n) });

describe("a request", () => {
  test("C1: the same ids with the same key and value are applied once", () => {
    const write = put("k", "A", { request });
    expect(results([write, write, write])).toEqual(["applied", "repeated", "repeated"]);
  });

  test("C1: put A, put B, put A with the same ids all take effect", () => {
    const a = put("k", "A", { request });
    const b = put("k", "B", { request });
    expect(results([a, b, a, a])).toEqual(["applied", "applied", "applied", "repeated"]);
  });

  test("C1: the same ids with another key are applied", () => {
    expect(results([put("k", "A", { request }), put("l", "A", { request })])).toEqual(["applied", "applied"]);
  });

  test("C1: ids are compared exactly, and not with those of routed calls", () => {
    const names = [
      { request: [1, 23] },
      { request: [12, 3] },
      { request: [-1, 23] },
      { routed: [1, 23] },
    ] as const;
    const puts = names.map((name) => put("k", "A", name));
    expect(results(puts)).toEqual(["applied", "applied", "applied", "applied"]);
  });

  test("C1: a write without ids is always applied", () => {
    expect(results([put("k", "A"), put("k", "A")])).toEqual(["applied", "applied"]);
  });

  test("C1: the boundary between key and value is compared", () => {
    const splits = [
      ["a", "bc"],
      ["ab", "c"],
      ["", "abc"],
      ['a","b', "c"],
      ["a", 'b","c'],
    ] as const;
    const puts = splits.map(([key, value]) => put(key, value, { request }));
    expect(new Set(results(puts))).toEqual(new Set(["applied"]));
  });

  test("I1: values that differ only in a lone surrogate are different", () => {
    const values = ["\ud800", "\ud801", "\udc00", "\ufffd", "\ud800\udc00", "\\ud800", ""];
    expect(new Set(results(values.map((value) => put("k", value, { request }))))).toEqual(
      new Set(["applied"]),
    );
  });
});

describe("a routed call", () => {
  test("C1: is recognised after the client has written something else with the same ids", () => {
    const machine = new KvStateMachine();
    const first = put("k", "A", { request, routed: routed(1) });
    expect(machine.apply(1, first).kind).toBe("applied");
    expect(machine.apply(2, put("k", "B", { request, routed: routed(2) })).kind).toBe("applied");
    expect(machine.apply(3, first).kind).toBe("repeated");
    expect(machine.get("k")).toBe("B");
  });

  test("C1: gets the revision of its first answer again", () => {
    const machine = new KvStateMachine();
    const answer = { revision: 2, response: "" };
    expect(machine.apply(1, call(1))).toEqual({ kind: "applied", answer });
    machine.apply(2, call(2));
    expect(machine.apply(3, call(1))).toEqual({ kind: "repeated", answer });
  });

  test("C1: that carries the retry of a client is a repeat", () => {
    const puts = [1, 2].map((call) => put("k", "A", { request, routed: routed(call) }));
    expect(results(puts)).toEqual(["applied", "repeated"]);
  });

  test("C1: that carries a new write with the same ids is applied", () => {
    const values = ["A", "B", "A"];
    const puts = values.map((value, i) => put("k", value, { request, routed: routed(i + 1) }));
    expect(results(puts)).toEqual(["applied", "applied", "applied"]);
  });

  test("C1: that was a repeat the first time is always a repeat", () => {
    const retry = put("k", "A", { request, routed: routed(2) });
    const puts = [put("k", "A", { request, routed: routed(1) }), retry, put("k", "B", { request }), retry];
    expect(results(puts)).toEqual(["applied", "repeated", "applied", "repeated"]);
  });

  test("C1: is recognised without request ids", () => {
    const elsewhere = put("k", "A", { routed: [8, 1] });
    expect(results([call(1), call(1), call(2), elsewhere])).toEqual([
      "applied",
      "repeated",
      "applied",
      "applied",
    ]);
  });
});

describe("the window", () => {
  test("C3: drops the oldest request when a new one needs its place", () => {
    expect(results([write(1), write(2), write(1), write(3), write(1)], 2)).toEqual([
      "applied",
      "applied",
      "repeated", // Two requests fit.
      "applied",
      "applied", // 3 took the place of 1: the repeat did not count as a use.
    ]);
  });

  test("C3: a new write with old ids makes them the newest", () => {
    expect(results([write(1), write(2), write(1, "B"), write(3), write(1, "B"), write(2)], 2)).toEqual([
      "applied",
      "applied",
      "applied",
      "applied",
      "repeated",
      "applied",
    ]);
  });

  test("C3: routed calls do not take the places of requests", () => {
    const calls = [1, 2, 3].map((n) => put("k", "B", { routed: [7, n] }));
    expect(results([write(1), ...calls, write(1)], 2).at(-1)).toBe("repeated");
  });

  longTest("C3: remembers exactly as many requests as its capacity", () => {
    const machine = new KvStateMachine();
    const last = RETRY_WINDOW_CAPACITY_IN_WRITES + 1;
    for (let n = 1; n <= last; n += 1) machine.apply(n, write(n));
    expect(machine.apply(last + 1, write(2)).kind).toBe("repeated");
    expect(machine.apply(last + 2, write(1)).kind).toBe("applied");
  });
});

describe("a FifoMap", () => {
  test("C3: keeps its names in the order in which they were last set", () => {
    const map = new FifoMap<number>(3);
    for (const [i, name] of ["a", "b", "c", "b", "a", "d", "d"].entries()) map.set(name, i);
    expect([...map.entries()]).toEqual([
      ["b", 3],
      ["a", 4],
      ["d", 6],
    ]);
    expect(map.size).toBe(3);
    expect(map.get("c")).toBeUndefined();
  });

  test("C3: with a capacity of 1 keeps the newest name", () => {
    const map = new FifoMap<number>(1);
    for (const [i, name] of ["a", "a", "b", "c"].entries()) map.set(name, i);
    expect([...map.entries()]).toEqual([["c", 3]]);
  });

  test("C3: cannot have a capacity of 0", () => {
    expect(() => new FifoMap(0)).toThrow("a capacity of at least 1, not 0");
  });
});
