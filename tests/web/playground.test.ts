import { afterAll, expect } from "bun:test";
import type { Page } from "playwright-core";
import { RECORDING_URL_PATH } from "../../src/sim/playback/recording.ts";
import { scenarioFiles } from "../../src/web/playground/scenario-files.ts";
import { Deployment } from "../harness/deployment.ts";
import { EXECUTABLE } from "../harness/programs.ts";
import { browserTests } from "./browser.ts";
import { inspect } from "./dashboard-page.ts";

const longTest = browserTests();

/** With reduced motion the page starts paused and steps take no time, so a test does not depend on the clock. */
const STILL = { reducedMotion: "reduce" } as const;

let frontend: Promise<Deployment> | null = null;
afterAll(async () => (await frontend)?.close(), 60_000);

async function open(page: Page, view = "live"): Promise<void> {
  frontend ??= Deployment.create().then((deployment) => deployment.startFrontend().then(() => deployment));
  await page.goto(`http://${(await frontend).frontendAddress}/playground#${view}`);
}

async function openSimulation(page: Page, ...flags: readonly string[]): Promise<Bun.Subprocess> {
  const child = Bun.spawn([EXECUTABLE, "simulate", "--open", ...flags], {
    env: { ...process.env, BROWSER: "true" },
  });
  let output = "";
  for await (const chunk of child.stdout) {
    output += Buffer.from(chunk).toString();
    if (output.endsWith("Ctrl-C.\n")) break;
  }
  await page.goto(/http:\S+/.exec(output)?.[0] ?? output).catch((error: unknown) => {
    child.kill();
    throw error;
  });
  return child;
}

function click(page: Page, name: string): Promise<void> {
  return page.getByRole("button", { name, exact: true }).click();
}

function summary(page: Page): Promise<string> {
  return page.getByRole("status").innerText();
}

/** Presses the right arrow until `count` elements have an accessible name that contains `name`. */
async function stepUntil(page: Page, name: string, count = 1): Promise<void> {
  const elements = page.locator(`[aria-label*="${name}"]`);
  for (let steps = 0; steps < 100 && (await elements.count()) !== count; steps += 1) {
    await page.keyboard.press("ArrowRight");
  }
  expect(await elements.count(), name).toBe(count);
}

async function tabTo(page: Page, role: "button" | "checkbox", name: RegExp): Promise<void> {
  const focused = page.getByRole(role, { name }).and(page.locator(":focus"));
  for (let tabs = 0; tabs < 60 && (await focused.count()) === 0; tabs += 1) await page.keyboard.press("Tab");
  expect(await focused.count()).toBe(1);
}

longTest(
  "the playground plays a simulated run, a live cluster that loses its leader, and a scenario",
  async (page) => {
    await using child = await openSimulation(
      page,
      "--seed",
      "3",
      "--settings",
      '{"servers":2,"clients":1,"faultPhaseUs":1000000}',
    );
    await page.getByRole("slider").press("End");
    expect(await summary(page)).toContain("leads term");

    await page.getByLabel("Show").selectOption("live");
    await click(page, "Step");
    await stepUntil(page, "S0, leader, term 1");
    await click(page, "Write");
    await stepUntil(page, "x=1, term 1, committed", 5);
    await click(page, "Stop the leader");
    await stepUntil(page, "leader, term 2");

    await page.getByLabel("Show").selectOption("02-split-vote");
    await click(page, "status");
    expect(await summary(page)).toBe("S0 and S3 stand for election.");
    child.kill("SIGINT");
    expect(await child.exited).toBe(0);
  },
  STILL,
);

longTest("the playground elects a leader by itself", async (page) => {
  await open(page);
  await page.getByRole("status").getByText("S0 leads term 1.").waitFor();
  await page.keyboard.press("Space");
  await page.getByRole("button", { name: "Play" }).waitFor();
});

longTest(
  "a write to the leader of a minority is replaced, and the user can rewind",
  async (page) => {
    await open(page);
    await click(page, "Write");
    expect(await page.getByRole("alert").innerText()).toContain("There is no leader");
    await stepUntil(page, "S0, leader");
    await click(page, "Write");
    await stepUntil(page, "x=1, term 1, committed", 5);
    await click(page, "Split the network");
    await click(page, "Write");
    await stepUntil(page, "x=2, term 1, saved", 2);
    await stepUntil(page, "leader, term 2");
    await inspect(page, "playground-live");
    await click(page, "Repair all");
    await stepUntil(page, "x=2", 0);
    await click(page, "Back");
    expect(await page.getByRole("img", { name: "x=2" }).count()).toBeGreaterThan(0);
    await click(page, "Reset");
    await page.locator(".link rect").first().click();
    await page.getByRole("img", { name: "The link between S0 and S1 is cut" }).waitFor();
    expect(await summary(page)).toStartWith("No leader");
  },
  STILL,
);

longTest(
  "the live cluster and a simulated run outlast the links of the guide",
  async (page) => {
    await using child = await openSimulation(page, "--seed", "3", "--settings", '{"faultPhaseUs":1000000}');
    await page.getByRole("slider").press("End");
    const end = await page.getByRole("slider").getAttribute("aria-valuetext");
    const tryIt = page.getByRole("link", { name: "Try it" }).first();
    await tryIt.click();
    await click(page, "Step");
    await stepUntil(page, "S0, leader");
    await click(page, "Write");
    await stepUntil(page, "x=1, term 1, committed", 5);
    await page.getByRole("button", { name: /^S3, follower/ }).click();
    await page.getByLabel("Receiver").selectOption("to S2");
    const experiment = await page.locator(".board").ariaSnapshot();
    for (const comeBack of [() => tryIt.click(), () => page.goBack()]) {
      await page.getByRole("link", { name: "A split vote" }).click();
      await page.getByRole("list", { name: "Script" }).waitFor();
      await comeBack();
      await page.getByLabel("Receiver").waitFor();
      expect(await page.locator(".board").ariaSnapshot()).toBe(experiment);
    }
    await page.getByLabel("Show").selectOption("simulation");
    await page.getByText("Every property held").waitFor();
    expect(await page.getByRole("slider").getAttribute("aria-valuetext")).toBe(end);
    expect(child.exitCode).toBeNull();
  },
  STILL,
);

longTest(
  "the live cluster works with the keyboard alone, and names its state for a screen reader",
  async (page) => {
    await open(page);
    await tabTo(page, "button", /^S3, follower, term 0/);
    await page.keyboard.press("Enter");
    await tabTo(page, "button", /^Time out/);
    await page.keyboard.press("Space");
    await stepUntil(page, "S3, leader");
    await tabTo(page, "checkbox", /^Link to S1/);
    await page.keyboard.press("Space");
    expect(await page.locator("[aria-live]").textContent()).toBe("The link between S3 and S1 is cut.");
    const tree = await page.locator("main").ariaSnapshot();
    expect(tree).toContain("status: S3 leads term 1.");
    expect(tree).toContain('button "S3, leader, term 1" [pressed]');
    expect(tree).toContain('cell "no-op, term 1, saved"');
    expect(tree).not.toMatch(/- (?:button|checkbox|combobox|img|slider|textbox)(?! ")/);
  },
  STILL,
);

longTest(
  "every scenario gives the output of its file in the browser, and the guide links only to these",
  async (page) => {
    const names = scenarioFiles().map(({ name }) => name);
    for (const name of names) {
      const lines = (await Bun.file(`${import.meta.dir}/../scenarios/${name}.txt`).text()).split("\n");
      await open(page, name);
      await page.getByRole("heading", { name: lines[0]?.slice(2, -1) ?? "" }).waitFor();
      await page.getByRole("slider").press("End");
      const output = lines.filter((line) => line.startsWith(" ")).map((line) => line.slice(4));
      expect((await page.locator(".script pre").allTextContents()).join("\n"), name).toBe(output.join("\n"));
    }
    for (const link of await page.locator(".guide a").all()) {
      expect(["live", ...names]).toContain((await link.getAttribute("href"))?.slice(1) ?? "");
    }
  },
  STILL,
);

longTest("a scenario plays to its end, and a click on a line goes back to it", async (page) => {
  await open(page, "27-figure-8");
  await page.getByLabel("Speed").selectOption("25");
  await click(page, "Play");
  await page.getByRole("button", { name: "Step", disabled: true }).waitFor();
  expect(await summary(page)).toBe("S4 leads term 5.");
  await click(page, "deliver 0->1; deliver 1->0");
  expect(await summary(page)).toBe("S0 leads term 4.");
  await inspect(page, "playground-scenario");
});

longTest(
  "a simulated run can be searched by event, and one that failed opens at its violation",
  async (page) => {
    await using child = await openSimulation(page, "--seed", "9", "--settings", '{"servers":7,"spares":2}');
    await page.getByText("Every property held").waitFor();
    await page.locator(".overview svg").click();
    const events = page.getByRole("list", { name: "Events" });
    const before = await events.innerText();
    await click(page, "Next event");
    expect(await events.innerText()).not.toBe(before);
    await inspect(page, "playground-simulation");

    await page.route(`**${RECORDING_URL_PATH}`, async (route) => {
      await route.fulfill({
        json: { ...(await (await route.fetch()).json()), violation: "Election Safety: two leaders" },
      });
    });
    await page.getByRole("link", { name: "Playground" }).click();
    await page.getByText("Election Safety: two leaders").waitFor();
    await page.getByRole("button", { name: "Step", disabled: true }).waitFor();
    expect(child.exitCode).toBeNull();
  },
  STILL,
);

/** `make soak ARGS=playground` plays a whole day, which takes minutes of CPU time. */
const HOURS = Number(process.env["PLAYGROUND_HOURS"] ?? 4);

longTest(
  `${HOURS} hours of playing do not grow the page's memory`,
  async (page) => {
    await open(page);
    await page.getByLabel("Speed").selectOption("25");
    // The test supplies the frames, four per second.
    const clock = await page.evaluateHandle(() => {
      const clock = { nowMs: 0, callbacks: [] as FrameRequestCallback[] };
      window.requestAnimationFrame = (callback) => clock.callbacks.push(callback);
      return clock;
    });
    await page.keyboard.press("Space");
    const session = await page.context().newCDPSession(page);
    const heapAfter = async (hours: number): Promise<number> => {
      await clock.evaluate(
        async (clock, frames) => {
          for (let frame = 0; frame < frames; frame += 1) {
            clock.nowMs += 250;
            for (const callback of clock.callbacks.splice(0)) callback(clock.nowMs);
            await Promise.resolve();
          }
        },
        (hours * 3600 * 4) / 25,
      );
      await session.send("HeapProfiler.collectGarbage");
      return (await session.send("Runtime.getHeapUsage")).usedSize;
    };
    const [early, late] = [await heapAfter(2), await heapAfter(HOURS - 2)];
    process.stdout.write(`playground: heap of ${early} bytes after 2 hours, ${late} after ${HOURS}\n`);
    // At normal speed, a second shows 40 ms of the cluster's time.
    const seconds = Number.parseFloat((await page.getByRole("slider").getAttribute("aria-valuetext")) ?? "");
    expect(seconds).toBeCloseTo(HOURS * 3600 * 0.04, 0);
    expect(late - early).toBeLessThan(1_000_000);
  },
  STILL,
);
