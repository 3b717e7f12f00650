/** What the dashboard costs. The times need a machine that does nothing else. */
import { expect } from "bun:test";
import { cpuSeconds, rssMegabytes } from "../bench/process-usage.ts";
import { processesIn } from "../harness/processes.ts";
import { browserTests, firstPaintMs } from "./browser.ts";
import { deploy, shows } from "./dashboard-page.ts";

const longTest = browserTests();

const POLLS_PER_HOUR = 1800;

function expectBelow(limit: number, value: number, what: string): void {
  process.stderr.write(`${what}: ${value.toFixed(2)} (limit ${limit})\n`);
  expect(value).toBeLessThan(limit);
}

longTest("the first paint takes less than 500 ms", async (page) => {
  await using site = await deploy(3);
  const devTools = await page.context().newCDPSession(page);
  const times: number[] = [];
  for (let load = 0; load < 5; load++) {
    await devTools.send("Network.clearBrowserCache");
    await page.goto(site.url);
    times.push(Math.round(await firstPaintMs(page)));
    await shows(page, "Healthy");
    await page.goto("about:blank");
  }
  expectBelow(
    500,
    times.toSorted((a, b) => a - b)[2] ?? NaN,
    `first paint in ms, median of ${times.join(", ")}`,
  );
});

longTest("an open dashboard costs an idle cluster less than 1 % of a core", async (page) => {
  await using site = await deploy(3);
  const processes = processesIn(site.cluster.directory);
  const used = (): number => processes.reduce((sum, { pid }) => sum + cpuSeconds(pid), 0);
  const percentAt = async (url: string): Promise<number> => {
    await page.goto(url);
    await Bun.sleep(3000);
    const before = used();
    await Bun.sleep(30_000);
    return (100 * (used() - before)) / 30;
  };
  // New processes get cheaper while their code is compiled. The order of the measurements cancels that out.
  await percentAt(site.url);
  const first = await percentAt("about:blank");
  const open = ((await percentAt(site.url)) + (await percentAt(site.url))) / 2;
  const closed = (first + (await percentAt("about:blank"))) / 2;
  expectBelow(1, open - closed, `% of a core for the dashboard, besides ${closed.toFixed(2)} without it`);
});

longTest("the requests of 24 hours do not grow the frontend or a server", async () => {
  await using site = await deploy(1);
  const processes = processesIn(site.cluster.directory);
  const request = async (path: string): Promise<void> => {
    const response = await fetch(site.url + path, { method: "POST" });
    await response.bytes();
    expect(response.status).toBe(200);
  };
  const hourly: number[] = [];
  for (let hour = 0; hour < 24; hour++) {
    for (let poll = 0; poll < POLLS_PER_HOUR; poll += 6) {
      const methods = [...Array<string>(6).fill("Status"), "Series", "Events", "WhoAmI"];
      await Promise.all(methods.map((method) => request(`v3/raftkv/${method}`)));
    }
    hourly.push(Math.round(processes.reduce((sum, { pid }) => sum + rssMegabytes(pid), 0)));
  }
  // The first hours compile code and size the heaps. The minimum leaves out garbage.
  const growth = Math.min(...hourly.slice(18)) - Math.min(...hourly.slice(6, 12));
  // Resident memory varies by 40 MB between collections. A leak of 1 kB for each request would exceed that.
  expectBelow(40, growth, `growth in MB of ${hourly.join(", ")}`);
});

declare function passTime(polls: number): Promise<void>;

/** Runs in the page. Replaces its clock and its network: each poll finds a later range and a new election. */
async function simulateTime(): Promise<void> {
  const [Status, WhoAmI, Series, Events] = await Promise.all(
    ["Status", "WhoAmI", "Series", "Events"].map(async (name) =>
      (await fetch(`/v3/raftkv/${name}`, { method: "POST" })).json(),
    ),
  );
  const timers = new Map<number, { readonly dueMs: number; readonly run: () => void }>();
  const realTimeout = setTimeout.bind(window);
  let [nowMs, lastId, term] = [Date.now(), 0, 0];
  const replies: Record<string, unknown> = { Status, WhoAmI, Series, Events };
  Date.now = () => nowMs;
  AbortSignal.timeout = () => new AbortController().signal;
  Object.assign(window, {
    setTimeout(run: () => void, ms = 0) {
      timers.set(++lastId, { dueMs: nowMs + ms, run });
      return lastId;
    },
    clearTimeout: (id: number) => timers.delete(id),
    fetch: async (path: string) => ({
      ok: true,
      json: () => structuredClone(replies[path.replace("/v3/raftkv/", "")]),
    }),
    async passTime(polls: number) {
      for (let poll = 0; poll < polls; poll++) {
        nowMs += 2000;
        Series.nowMs = nowMs;
        const elected = {
          ...Events.events[0],
          id: `${++term}`,
          timeMs: nowMs,
          text: `was elected in term ${term}`,
        };
        Events.events = [...Events.events.slice(-19), elected];
        for (const [id, { dueMs, run }] of timers) if (dueMs <= nowMs && timers.delete(id)) run();
        await scheduler.yield();
      }
    },
  });
  // The timers that are already running move to the new clock when they fire.
  await new Promise((resolve) => realTimeout(resolve, 16_000));
}

longTest("24 hours of polling do not grow the page", async (page) => {
  await using site = await deploy(1);
  await page.goto(site.url);
  await shows(page, "Healthy");
  await page.evaluate(simulateTime);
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
  expectBelow(
    0.5,
    (late.usedSize - early.usedSize) / 1e6,
    `growth in MB of a heap of ${early.usedSize} bytes`,
  );
  expectBelow(100, late.nodes - early.nodes, `growth of ${early.nodes} DOM nodes`);
});
