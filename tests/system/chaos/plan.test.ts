import { expect, test } from "bun:test";
import { Random } from "../../../src/base/random.ts";
import { chaosPlan, describeFault, type Episode } from "./plan.ts";

function episodes(seed: number, count: number): Episode[] {
  return chaosPlan(new Random(seed)).take(count).toArray();
}

test("the seed of a chaos run determines its plan", () => {
  expect(episodes(7, 50)).toEqual(episodes(7, 50));
  expect(episodes(7, 5)).not.toEqual(episodes(8, 5));
});

test("two minutes of chaos contain every kind of fault", () => {
  const kinds = episodes(1, 24).flatMap(({ faults }) => faults.map(({ fault }) => fault.kind));
  expect([...new Set(kinds)].toSorted()).toEqual([
    "add",
    "kill",
    "killAll",
    "killFrontend",
    "link",
    "partition",
    "pause",
    "remove",
    "reset",
    "rollingRestart",
    "transfer",
  ]);
});

test("narrow and one-way links are planned for a run that can cause them", () => {
  const planned = chaosPlan(new Random(1), true).take(24).toArray();
  const kinds = planned.flatMap(({ faults }) => faults.map(({ fault }) => fault.kind));
  expect(kinds).toEqual(expect.arrayContaining(["narrow", "blockedPort", "oneWay"]));
  expect(describeFault({ kind: "narrow", victim: "leader", mbits: 2 })).toBe("narrow leader 2");
});

test("a fault is described in one line with all its details", () => {
  const treatment = { kind: "delay", delayMs: 30 } as const;
  const fault = { kind: "link", victim: "leader", treatment, direction: "in", links: "all" } as const;
  expect(describeFault(fault)).toBe("link leader delay 30 in all");
  expect(describeFault({ kind: "killAll" })).toBe("killAll");
});
