import { expect } from "bun:test";
import { bytes, EtcdApi } from "../conformance/any-etcd/etcd-api.ts";
import { browserTests } from "./browser.ts";
import {
  button,
  deploy,
  forgetFailedRequests,
  inspect,
  region,
  shownLeader,
  shows,
} from "./dashboard-page.ts";
import { waitFor } from "../harness/waiting.ts";
import { PATIENT } from "../harness/settings.ts";

const longTest = browserTests();

const HOSTILE = "<img src=x>";

longTest(
  "the page shows the load and the events from before it was opened, and authors only to root",
  async (page, errors) => {
    await using site = await deploy(3);
    const { etcd } = site;
    const times: number[] = [];
    for (let n = 0; n < 300; n++) {
      await etcd.call("KV/Put", { key: bytes(`/nightly/${n}`), value: bytes("x".repeat(1000)) });
      times.push(Date.now());
    }
    for (const name of ["root", HOSTILE]) await etcd.call("Auth/UserAdd", { name, password: "password" });
    await etcd.call("Auth/UserGrantRole", { user: "root", role: "root" });
    await etcd.call("Auth/AuthEnable");

    await page.goto(`${site.url}#cluster?range=1h`);
    const events = region(page, "Events");
    await shows(events, "was elected in term");
    await shows(events, "Log in as root");
    await shows(region(page, "Throughput"), "Writes");
    await button(page, "Log in").click();
    await page.getByLabel("User").fill("root");
    await page.getByLabel("Password").fill("password");
    await page.keyboard.press("Enter");
    await shows(events, HOSTILE);
    await shows(events, "from 127.0.0.1");
    await page.getByLabel("Range").selectOption("15m");
    await page.getByText("More charts").click();
    await shows(region(page, "Size"), /^3\d\d kB$/);
    await region(page, "Calls").locator(".u-over").click();
    await inspect(page, "past");

    await page.getByRole("link", { name: "The load at" }).click();
    await shows(page, /The minute from|no record of that minute/);
    await page.getByLabel("Minute", { exact: true }).fill("2020-01-01T00:00");
    await page.getByRole("alert").waitFor();
    // Tokyo is 9 hours ahead all year.
    await page
      .getByLabel("Minute", { exact: true })
      .fill(new Date((times[150] ?? 0) + 9 * 3_600_000).toISOString().slice(0, 16));
    await shows(region(page, "Prefixes"), "/nightly/");
    await shows(page, "The minute from");
    await inspect(page, "past-load");
    await button(page, "Now").click();
    await shows(page, /^The last \d+ s/);

    await page.getByRole("link", { name: "Cluster" }).click();
    await shows(events, HOSTILE);
    await button(page, "Log out").click();
    await shows(events, "Log in as root");
    expect(await events.innerText()).not.toContain(HOSTILE);
    await page.close();
    forgetFailedRequests(errors);
  },
  { timezoneId: "Asia/Tokyo" },
);

longTest(
  "without a majority, every page names the cause, and failed writes are errors",
  async (page, errors) => {
    await using site = await deploy(3);
    await page.goto(site.url);
    page.on("dialog", (dialog) => void dialog.accept());
    const leader = await shownLeader(page);
    await region(page, leader).getByText("Details").click();
    await shows(region(page, leader), /\d ms to \d/);
    const [stopped = "", killed = ""] = ["server-0", "server-1", "server-2"].filter(
      (name) => name !== leader,
    );
    await button(region(page, stopped), "Stop").click();
    await shows(region(page, stopped), "Stopped");
    await button(region(page, killed), "Kill").click();
    await shows(region(page, killed), "Killed");
    await shows(
      region(page, "Events")
        .getByRole("listitem")
        .filter({ hasText: `${killed} was killed on request` }),
      "from 127.0.0.1",
    );
    await shows(page, "No majority");
    // The chart has the errors of members, and a frontend without a leader sends them no writes.
    const survivor = Number(leader.replace("server-", ""));
    const etcd = site.adopt(new EtcdApi(site.cluster.address(survivor)), (api) => api.close());
    const writing = setInterval(() => void etcd.call("KV/Put", { key: bytes("a") }).catch(() => {}), 200);
    site.defer(() => clearInterval(writing));
    await shows(region(page, "Errors"), /^[1-9].*\/s$/);
    await shows(region(page, "Throughput").locator("dd").first(), /^0\/s$/);
    expect(
      await page.locator(".notice", { hasText: /majority|missing|Start it|respond/ }).allInnerTexts(),
    ).toEqual([expect.stringMatching(/no majority.*these members have recorded are missing/s)]);
    await shows(region(page, "Problems"), "Start the members that are down");
    expect(await page.locator("main").innerText()).not.toContain("force");
    for (const name of [stopped, killed]) await shows(region(page, "Problems"), name);
    expect(await page.locator("main").innerText()).not.toMatch(/(server|member) \d+ /i);
    await inspect(page, "no-majority");
    await page.setViewportSize({ width: 375, height: 740 });
    const topOf = async (name: string): Promise<number> => (await region(page, name).boundingBox())?.y ?? NaN;
    expect(await topOf("Problems")).toBeLessThan(await topOf("server-0"));

    await page.getByRole("link", { name: "Keys" }).click();
    await shows(region(page, "Problems"), "There is no majority");
    await button(page, "New key").click();
    await page.keyboard.type("b");
    await button(page, "Create").click();
    await shows(page, "It is unknown whether the change takes effect");
    expect(await page.getByRole("alert").allInnerTexts()).toEqual([expect.stringContaining("no majority")]);
    expect((await page.locator("main").innerText()).match(/Start the members|force/g)).toEqual([
      "Start the members",
    ]);
    await inspect(page, "no-majority-keys");
    await page.close();
    forgetFailedRequests(errors);
  },
);

longTest("a crashed leader gives one banner, and leaves a gap where it has served", async (page, errors) => {
  await using site = await deploy(3);
  await page.goto(`${site.url}#cluster?range=5m`);
  const leader = await shownLeader(page);
  const writing = setInterval(() => void site.cluster.put("a", "").catch(() => {}), 200);
  site.defer(() => clearInterval(writing));
  const throughput = region(page, "Throughput");
  await shows(throughput, /^[1-9].*\/s$/);
  for (const pid of site.cluster.pids(Number(leader.at(-1)))) process.kill(pid, "SIGKILL");
  await shows(region(page, "Events"), `${await shownLeader(page, leader)} was elected`);
  await shows(region(page, "Problems"), `${leader} does not respond`);
  await page.reload();
  await shows(region(page, "Events"), "was elected");
  await throughput.locator(".u-over").hover({ position: { x: 1, y: 20 } });
  await shows(throughput.locator("dd").first(), "–");
  const banners = page.locator(".notice", { hasText: leader });
  const banner = expect.stringMatching(`^${leader} does not respond[^]*are missing`);
  expect(await banners.allInnerTexts()).toEqual([banner]);
  await inspect(page, "dead-leader");

  await page.getByRole("link", { name: "Load", exact: true }).click();
  await shows(page, /at least .* in,/);
  await region(page, "Calls").waitFor();
  expect(await banners.allInnerTexts()).toEqual([banner]);
  await page.close();
  forgetFailedRequests(errors);
});

longTest("the throughput of the past stays when its leader is killed and started", async (page, errors) => {
  await using site = await deploy(3);
  await page.goto(`${site.url}#cluster?range=5m`);
  const leader = await shownLeader(page);
  const writing = setInterval(() => void site.cluster.put("a", "").catch(() => {}), 25);
  site.defer(() => clearInterval(writing));
  const throughput = region(page, "Throughput");
  await shows(throughput, /^[1-9].*\/s$/);
  // The cluster may have started in an earlier step than the writes.
  const firstRate = async (): Promise<string> => {
    const plot = throughput.locator(".u-over");
    const width = (await plot.boundingBox())?.width ?? 0;
    await plot.hover({ position: { x: 20, y: 20 } });
    for (let x = 1; x < width; x += 8) {
      await plot.hover({ position: { x, y: 20 } });
      const rate = await throughput.locator("dd").first().innerText();
      if (Number.parseFloat(rate) > 0) return rate;
    }
    throw new Error("no step has writes");
  };
  const shown = await throughput.locator("p").first().innerText();
  await waitFor(
    "another step is shown",
    async () => (await throughput.locator("p").first().innerText()) !== shown,
  );
  const before = await firstRate();
  page.on("dialog", (dialog) => void dialog.accept());
  await button(region(page, leader), "Kill").click();
  await shows(region(page, "Events"), "the former leader was killed");
  expect(await firstRate()).toBe(before);
  await button(region(page, leader), "Start").click();
  await shows(page, "Healthy");
  await page.reload();
  await shows(region(page, "Events"), `${leader} was killed on request`);
  expect(await firstRate()).toBe(before);
  expect(await region(page, "Events").innerText()).not.toContain("crash");
  await inspect(page, "restarted-leader");
  await page.close();
  forgetFailedRequests(errors);
});

longTest("a new cluster leads with its next step, and shows details on request", async (page) => {
  await using site = await deploy(3);
  await page.goto(site.url);
  await shows(page, "No reads or writes in this time");
  const figures = page.locator("dd:visible");
  expect(await figures.count()).toBe(9);
  await inspect(page, "new-cluster");
  await region(page, "server-0").getByText("Details").press("Enter");
  await shows(region(page, "server-2"), "Committed");
  expect(await figures.count()).toBe(36);
  await page.getByText("More charts").press("Enter");
  await region(page, "Memory").waitFor();
  expect(await page.locator(".chart").count()).toBe(8);

  const steps = region(page, "First steps");
  expect(await steps.locator("code").innerText()).toBe(
    `raftkv put greeting hello --address ${site.cluster.frontendAddress}`,
  );
  await site.cluster.put("greeting", "hello");
  await shows(page, "1 key ·");
  expect(await steps.count()).toBe(0);
  await page.close();
});

longTest("slow calls are listed only on request", async (page) => {
  await using site = await deploy(1, `${PATIENT}[Log]\nslow_call_ms = 1\n`);
  // Hashing a password takes more than a millisecond.
  await site.etcd.call("Auth/UserAdd", { name: "alice", password: "password" });
  await site.cluster.put("large", "x".repeat(1_000_000));
  await page.goto(site.url);
  const events = region(page, "Events");
  await shows(events, "server-0 was elected");
  expect(await events.innerText()).not.toContain("slow call");
  await page.getByLabel("Show warnings from the logs").check();
  await shows(events, "slow call");
  await page.getByLabel("Show warnings from the logs").uncheck();
  await page.getByLabel("Search events").fill("slow");
  await shows(events, "slow call");
  await page.close();
});
