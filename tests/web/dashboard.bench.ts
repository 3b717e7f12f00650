/** What the dashboard costs in time and resident memory. It needs a machine that does nothing else: tests/bench/README.md has the command. */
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

longTest("the first paint of the playground takes less than 500 ms", async (page) => {
  await using site = await deploy(0);
  await page.goto(`${site.url}playground#live`);
  expectBelow(500, await firstPaintMs(page), "first paint of the playground in ms");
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
