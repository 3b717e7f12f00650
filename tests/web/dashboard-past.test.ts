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
    await shows(region(page, "Size"), /^3\d\d kB$/);
    await region(page, "Calls").locator(".u-over").click();
    await inspect(page, "past");

    await page.getByRole("link", { name: "The load at" }).click();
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
    await shows(page.locator("[data-role=Follower]"), /\d ms$/);
    const [stopped = "", killed = ""] = ["server-0", "server-1", "server-2"].filter(
      (name) => name !== leader,
    );
    await button(region(page, stopped), "Stop").click();
    await shows(region(page, stopped), "Stopped");
    await button(region(page, killed), "Kill").click();
    await shows(region(page, killed), "Unreachable");
    await shows(page, "No majority");
    // The chart has the errors of members, and a frontend without a leader sends them no writes.
    const survivor = Number(leader.replace("server-", ""));
    const etcd = site.adopt(new EtcdApi(site.cluster.address(survivor)), (api) => api.close());
    const writing = setInterval(() => void etcd.call("KV/Put", { key: bytes("a") }).catch(() => {}), 200);
    site.defer(() => clearInterval(writing));
    await shows(region(page, "Errors"), /^[1-9].*\/s$/);
    expect(await region(page, "Throughput").locator("dd").first().innerText()).toBe("0/s");
    await shows(page, `The figures of ${killed} are missing`);
    await shows(page, `The records of ${killed} are missing`);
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
    await inspect(page, "no-majority-keys");
    await page.close();
    forgetFailedRequests(errors);
  },
);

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
