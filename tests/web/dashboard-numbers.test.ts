/** What an open dashboard costs, in counts that do not depend on the machine. dashboard.bench.ts has the times. */
import { expect } from "bun:test";
import type { Page } from "playwright-core";
import { browserTests } from "./browser.ts";
import { deploy, shows } from "./dashboard-page.ts";

const longTest = browserTests();

const POLLS_PER_HOUR = 1800;

/** Resolves to the number of requests in that time. */
declare function passTime(polls: number): Promise<number>;
declare function hasReplies(): boolean;

/**
 * Runs in the page before its scripts, so that every timer is on the simulated clock. Only the first call of each method reaches the
 * cluster. Later ones get the same reply, with a later range and a new election.
 */
function simulateTime(): void {
  const timers = new Map<number, { readonly dueMs: number; readonly run: () => void }>();
  const realFetch = fetch.bind(window);
  const replies = new Map();
  let [nowMs, lastId, term, requests] = [Date.now(), 0, 0, 0];
  const runDueTimers = (): void => {
    for (const [id, { dueMs, run }] of timers) if (dueMs <= nowMs && timers.delete(id)) run();
  };
  Date.now = () => nowMs;
  AbortSignal.timeout = () => new AbortController().signal;
  Object.assign(window, {
    setTimeout(run: () => void, ms = 0) {
      timers.set(++lastId, { dueMs: nowMs + ms, run });
      return lastId;
    },
    clearTimeout: (id: number) => timers.delete(id),
    async fetch(path: string, options: RequestInit) {
      const method = path.replace("./v3/raftkv/", "");
      requests += 1;
      if (!replies.has(method)) replies.set(method, await (await realFetch(path, options)).json());
      return { ok: true, text: async () => JSON.stringify(replies.get(method)) };
    },
    hasReplies() {
      // Preact starts its effects with timers.
      runDueTimers();
      return ["Status", "WhoAmI", "Series", "Events"].every((method) => replies.has(method));
    },
    async passTime(polls: number) {
      const journal = replies.get("Events");
      requests = 0;
      for (let poll = 0; poll < polls; poll++) {
        nowMs += 2000;
        replies.get("Series").nowMs = nowMs;
        const elected = {
          ...journal.events[0],
          id: `${++term}`,
          timeMs: nowMs,
          text: `was elected in term ${term}`,
        };
        journal.events = [...journal.events.slice(-19), elected];
        runDueTimers();
        await scheduler.yield();
      }
      return requests;
    },
  });
}

async function openInSimulatedTime(page: Page, url: string): Promise<void> {
  await page.goto(url);
  await shows(page, "Healthy");
  await shows(page, "was elected");
  await page.addInitScript(simulateTime);
  await page.reload();
  await page.waitForFunction(() => hasReplies());
}

longTest("an open dashboard makes less than one request a second", async (page) => {
  await using site = await deploy(1);
  await openInSimulatedTime(page, site.url);
  expect(await page.evaluate((polls) => passTime(polls), POLLS_PER_HOUR)).toBeWithin(POLLS_PER_HOUR, 3600);
});

longTest("24 hours of polling do not grow the page", async (page) => {
  await using site = await deploy(1);
  await openInSimulatedTime(page, site.url);
  await page.getByText("More charts").click();
  const devTools = await page.context().newCDPSession(page);
  const sizeAfter = async (hours: number) => {
    await page.evaluate((polls) => passTime(polls), hours * POLLS_PER_HOUR);
    await page.screenshot();
    await devTools.send("HeapProfiler.collectGarbage");
    return {
      ...(await devTools.send("Runtime.getHeapUsage")),
      ...(await devTools.send("Memory.getDOMCounters")),
    };
  };
  const [early, late] = [await sizeAfter(1), await sizeAfter(23)];
  await shows(page, `was elected in term ${24 * POLLS_PER_HOUR - 19}`);
  expect(late.usedSize - early.usedSize).toBeLessThan(500_000);
  expect(late.nodes - early.nodes).toBeLessThan(100);
});
