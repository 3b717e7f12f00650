/** The warm-up runs whole members inside the process of a real one (P23). */
import { expect, setDefaultTimeout, test } from "bun:test";
import { probes } from "../../src/api/http/probes.ts";
import type { Clock } from "../../src/engine/node/clock.ts";
import type { WarmingMember } from "../../src/server/options.ts";
import { OS_SYSTEM, systemClock } from "../../src/server/system.ts";
import { ClientUse } from "../../src/server/warm-up/client-use.ts";
import { scratchClock } from "../../src/server/warm-up/scratch-clock.ts";
import { scratchFiles } from "../../src/server/warm-up/scratch-files.ts";
import { shouldWarmUp, warmUp } from "../../src/server/warm-up/warm-up.ts";

setDefaultTimeout(300_000);

const ENDED = "the warm-up has ended";
const LIMIT_MS = 10_000;

/** Stands in for the real member. The time limit passes only when a test says so. */
function newMember() {
  const lines: object[] = [];
  const timers = new Map<() => void, number>();
  const stopping = new AbortController();
  const record = (message: string, fields?: object): void => void lines.push({ message, ...fields });
  const clock: Clock = {
    ...systemClock,
    setTimer(delayMs, action) {
      timers.set(action, delayMs);
      const fire = (): void => void (timers.delete(action) && action());
      const timer = delayMs === LIMIT_MS ? null : systemClock.setTimer(delayMs, fire);
      return { cancel: () => void (timers.delete(action) && timer?.cancel()) };
    },
  };
  const member = {
    system: { ...OS_SYSTEM, clock, compileEagerly: (): void => {} },
    log: { debug: record, info: record, warn: record, error: record },
    use: { isBusy: false as boolean },
    stop: stopping.signal,
  } satisfies WarmingMember;
  return { member, lines, timers, stopping };
}

test("P23: all calls succeed with only the time and random numbers of the machine, and its clock keeps no timer", async () => {
  const { member, lines, timers } = newMember();
  const used = new Set<string>();
  const system = new Proxy(member.system, {
    get(target, name) {
      used.add(String(name));
      return Reflect.get(target, name);
    },
  });
  await warmUp({ ...member, system }, 60);
  expect(lines).toMatchObject([{ message: ENDED, rounds: 60 }]);
  expect([...used].toSorted().join(" ")).toBe(
    "clock compileEagerly newRouterId newSecret randomId randomInt timeOfDay",
  );
  expect(timers.size).toBe(0);
});

test.each(["clients", "a stop", "the time limit"])("it ends early for %s", async (cause) => {
  const { member, lines, timers, stopping } = newMember();
  member.system.compileEagerly = () =>
    systemClock.defer(() => {
      if (cause === "clients") member.use.isBusy = true;
      else if (cause === "a stop") stopping.abort();
      else
        for (const [action, delayMs] of new Map(timers))
          if (delayMs === LIMIT_MS && timers.delete(action)) action();
    });
  await warmUp(member, Infinity);
  expect(lines).toMatchObject([{ message: ENDED }]);
  expect(timers.size).toBe(0);
});

test("a scratch member that cannot start is only logged", async () => {
  const { member, lines, timers } = newMember();
  const error = new Error("a bug");
  member.system.newRouterId = () => {
    throw error;
  };
  await warmUp(member);
  expect(lines).toEqual([{ message: "the warm-up has failed, so the first calls will be slow", error }]);
  expect(timers.size).toBe(0);
});

test("an exception in a turn halts the scratch members, and not the process", () => {
  const end = new AbortController();
  const clock = scratchClock({ ...systemClock, defer: (action) => action() }, end);
  const error = new Error("a bug");
  const turns: string[] = [];
  clock.defer(() => turns.push("before"));
  clock.defer(() => {
    throw error;
  });
  clock.defer(() => turns.push("after"));
  expect(end.signal.reason).toBe(error);
  expect(turns).toEqual(["before"]);
});

test("scratch files share no buffer with their callers", async () => {
  const files = scratchFiles(systemClock);
  const pooled = Buffer.from("value");
  await (await files.openAppend("/a")).append(pooled);
  pooled.fill(0);
  (await files.readFile("/a"))?.fill(0);
  expect(await files.readFile("/a")).toEqual(Buffer.from("value"));
});

test.each([
  [{}, true],
  [{ setting: "1" }, true],
  [{ setting: "0" }, false],
  [{ setting: "false" }, false],
  [{ hasJit: false }, false],
  [{ cores: 0.25 }, false],
  [{ memoryBytes: 2 ** 27 }, false],
])("with half a core, 256 MiB and %j, a member warms up: %p", (given, expected) => {
  expect(shouldWarmUp({ setting: undefined, hasJit: true, cores: 0.5, memoryBytes: 2 ** 28, ...given })).toBe(
    expected,
  );
});

test("only a passing /readyz waits for the warm-up, and it reports the health after the wait", async () => {
  const warm = Promise.withResolvers<void>();
  let isBehind = false;
  const answers = probes({ problems: () => [], isBehind: () => isBehind, untilWarm: () => warm.promise });
  const statusOf = async (path: string, query = "") =>
    (await answers.get(path)?.(new URLSearchParams(query)))?.status;
  const ready = statusOf("/readyz");
  expect([await statusOf("/livez"), await statusOf("/health")]).toEqual([200, 200]);
  expect(await statusOf("/readyz", "exclude=warm_up")).toBe(200);
  isBehind = true;
  expect(await statusOf("/readyz")).toBe(503);
  warm.resolve();
  expect(await ready).toBe(503);
});

test("new writes make a member busy, and replayed ones do not", () => {
  const listeners: (() => void)[] = [];
  const use = new ClientUse(
    { observe: ({ applied }) => void listeners.push(applied as () => void) },
    { listen: () => {} },
    () => {},
  );
  const apply = (count: number): void => {
    for (let n = 0; n < count; n++) listeners[0]?.();
  };
  apply(1000);
  use.replayed();
  apply(99);
  expect(use.isBusy).toBe(false);
  apply(1);
  expect(use.isBusy).toBe(true);
});
