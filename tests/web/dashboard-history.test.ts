import { expect } from "bun:test";
import { bytes } from "../conformance/any-etcd/etcd-api.ts";
import { EXECUTABLE } from "../harness/programs.ts";
import { waitFor } from "../harness/waiting.ts";
import { browserTests } from "./browser.ts";
import {
  button,
  deploy,
  forgetFailedRequests,
  hasValue,
  inspect,
  isOnScreen,
  region,
  shows,
  treeRow,
} from "./dashboard-page.ts";

const longTest = browserTests();

const config = (replicas: number): string => `{\n  "title": "<i>API</i>",\n  "replicas": ${replicas}\n}`;

longTest("the history goes past a deletion in pages, and any two versions are compared", async (page) => {
  await using site = await deploy(1);
  const { cluster, etcd } = site;
  await cluster.put("/config/api", config(1));
  await etcd.call("KV/DeleteRange", { key: bytes("/config/api") });
  for (let n = 10; n < 20; n++) await cluster.put("/config/api", config(n));
  await page.goto(`${site.url}#keys`);
  await treeRow(page, /^\/config\/api/).click();
  const [history, difference] = [region(page, "History"), region(page, "Difference")];
  await shows(history, /^\d\d:\d\d:\d\d · from 127\.0\.0\.1$/);
  expect(await history.getByRole("listitem").count()).toBe(10);
  await button(page, "Show older versions").click();
  await button(history, /^Deleted/).click();
  expect(await difference.getByRole("deletion").innerText()).toContain("<i>API</i>");
  expect(await history.getByRole("listitem").count()).toBe(12);
  expect(await button(page, "Show older versions").count()).toBe(0);

  await button(history, /"replicas": 12/).click();
  await shows(difference, /^From revision 5 .* to revision 6 /);
  expect(await difference.locator("del, ins").allInnerTexts()).toEqual(["11", "12"]);
  await page.getByLabel("Compare with").selectOption("revision 13 (latest)");
  await shows(difference, /^From revision 6 .* to revision 13 /);
  expect(await difference.locator("del, ins").allInnerTexts()).toEqual(["12", "19"]);
  await page.getByText("All of revision 6").click();
  await hasValue(page.getByLabel("All of revision 6"), config(12));
  await inspect(page, "history");

  await cluster.put("/config/api", "newer");
  await button(page, "Restore revision 6").click();
  await shows(page, "Nothing was written");
  expect(await cluster.get("/config/api")).toBe("newer");
  await page.close();
});

longTest("deleted keys are found and restored, with their leases while these last", async (page, errors) => {
  await using site = await deploy(1);
  const { cluster, etcd } = site;
  const remove = (key: string): Promise<unknown> => etcd.call("KV/DeleteRange", { key: bytes(key) });
  const stored = async (key: string): Promise<unknown> =>
    (await etcd.call("KV/Range", { key: bytes(key) })).kvs;
  await etcd.call("Lease/LeaseGrant", { ID: "9007199254740993", TTL: 3600 });
  await etcd.call("KV/Put", { key: bytes("leased"), value: bytes("a"), lease: "9007199254740993" });
  await etcd.call("Lease/LeaseGrant", { ID: "255", TTL: 2 });
  await etcd.call("KV/Put", { key: bytes("expired"), value: bytes("b"), lease: "255" });
  for (const key of ["<b>plain</b>", "back"]) await cluster.put(key, "c");
  for (const key of ["leased", "<b>plain</b>", "back"]) await remove(key);
  await cluster.put("back", "again");
  await waitFor("the lease has expired", async () => (await cluster.get("expired")) === null);

  await page.goto(`${site.url}#keys`);
  await button(page, "Find deleted keys").click();
  const deleted = region(page, "Deleted keys");
  await shows(deleted, "lease ff expired");
  expect((await deleted.locator(".mono").allInnerTexts()).toSorted()).toEqual([
    "<b>plain</b>",
    "expired",
    "leased",
  ]);
  const restore = async (): Promise<void> => {
    await button(region(page, "History"), /^Deleted/)
      .first()
      .click();
    await button(page, /^Restore revision/).click();
  };

  await button(deleted, /^leased/).click();
  await restore();
  await shows(page, "Version 1");
  expect(await stored("leased")).toMatchObject([{ value: bytes("a"), lease: "9007199254740993" }]);

  // Without a listener, the question is dismissed.
  await button(deleted, /^expired/).click();
  await restore();
  await shows(page, "Nothing was written: the lease ff has ended.");
  await inspect(page, "deleted-keys");
  page.once("dialog", (dialog) => void dialog.accept());
  await restore();
  await shows(page, "Version 1");
  expect(await stored("expired")).toMatchObject([{ value: bytes("b"), lease: "0" }]);

  await page.getByLabel("Prefix").fill("<b>plain</b>");
  await button(page, "Show the history of this key").click();
  await shows(page, "This key does not exist");
  await cluster.put("<b>plain</b>", "meanwhile");
  await remove("<b>plain</b>");
  await restore();
  await shows(page, "Nothing was written: another client has changed the key.");
  expect(await cluster.get("<b>plain</b>")).toBeNull();
  await page.close();
  forgetFailedRequests(errors);
});

longTest("a binary value of a megabyte is compared, and restored byte for byte", async (page) => {
  await using site = await deploy(1);
  const [key, value] = [bytes("blob"), Buffer.alloc(1_000_000, Buffer.from([0x80, 0, 13]))];
  await site.etcd.call("KV/Put", { key, value });
  await site.etcd.call("KV/Put", { key, value: Buffer.from(value).fill(0xff, 600_000, 600_001) });
  await page.goto(`${site.url}#keys`);
  await treeRow(page, /^blob/).click();
  await button(page, /revision 3$/).click();
  await shows(page, "599,940 unchanged bytes");
  expect(await page.locator("del, ins").allInnerTexts()).toEqual([String.raw`\x80`, String.raw`\xff`]);
  await button(page, "Show older versions").click();
  await button(page, /revision 2$/).click();
  await button(page, "Restore revision 2").click();
  await shows(page, "Version 3");
  expect((await site.etcd.call("KV/Range", { key })).kvs).toMatchObject([{ value }]);
  await page.close();
});

longTest(
  "the cluster's page shows how far the archive is behind, once an agent has reported",
  async (page) => {
    await using site = await deploy(1);
    const { cluster } = site;
    await page.goto(site.url);
    await shows(page, "Healthy");
    expect(await page.getByText("Backup").count()).toBe(0);
    await cluster.put("key", "archived");
    await using agent = Bun.spawn(
      [EXECUTABLE, "backup", "run", "archive", "--address", cluster.frontendAddress],
      {
        cwd: cluster.directory,
        stdout: "ignore",
        stderr: "ignore",
      },
    );
    await shows(page, "Backup: the archive has every write");
    agent.kill();
    await agent.exited;
    await cluster.put("key", "not archived");
    await shows(page, /^Backup: [\d.]+ m?s behind/);
    await shows(page, "No backup agent");
    await shows(page, /lacks the writes of the last [\d.]+ s/);
    await inspect(page, "backup");
    await page.close();
  },
);

longTest(
  "a restored key stays off the list of deleted keys, whatever the watch has seen",
  async (page, errors) => {
    await using site = await deploy(1);
    const { cluster, etcd } = site;
    const remove = (key: string) => etcd.call("KV/DeleteRange", { key: bytes(key) });
    for (const key of ["a", "b", "c"]) {
      await cluster.put(key, "old");
      await remove(key);
    }
    await page.goto(`${site.url}#keys`);
    await shows(region(page, "Watch"), "Live");
    await button(page, "Find deleted keys").click();
    const deleted = region(page, "Deleted keys");
    const restore = async (key: RegExp): Promise<void> => {
      await button(deleted, key).click();
      await button(page, "Restore").click();
      await button(deleted, key).waitFor({ state: "detached" });
    };
    await restore(/^a /);
    for (let n = 1; n <= 100; n++) await cluster.put("busy", `change ${n}`);
    await shows(region(page, "Watch"), "change 100");
    expect(await deleted.locator(".mono").allInnerTexts()).toEqual(["c", "b"]);

    await button(page, "Pause").click();
    await restore(/^b /);
    const { header } = await remove("a");
    await button(page, "Resume").click();
    await button(deleted, new RegExp(`^a .* ${header.revision}$`)).waitFor();

    await button(page, "Pause").click();
    await shows(region(page, "Watch"), "Paused");
    await cluster.put("c", "back");
    await cluster.put("busy", "last");
    await etcd.call("KV/Compact", { revision: (await remove("busy")).header.revision });
    await button(page, "Resume").click();
    await button(deleted, /^c /).waitFor({ state: "detached" });
    await shows(deleted, "was compacted");
    await page.close();
    forgetFailedRequests(errors);
  },
);

longTest("the comparison and Restore open on the screen, however long the history is", async (page) => {
  await using site = await deploy(1);
  for (let n = 1; n <= 25; n++) await site.cluster.put("a", `line of ${n}\n`.repeat(30));
  await page.goto(`${site.url}#keys?key=a`);
  const [history, difference] = [region(page, "History"), region(page, "Difference")];
  for (const revision of [7, 2]) {
    await button(page, "Show older versions").click();
    await button(history, new RegExp(`revision ${revision}$`)).waitFor();
  }
  for (const [width, height, revision] of [
    [1280, 720, 25],
    [1280, 720, 25],
    [375, 600, 3],
  ] as const) {
    await page.setViewportSize({ width, height });
    await page.evaluate(() => scrollTo(0, 0));
    await button(history.getByRole("list"), new RegExp(`revision ${revision}$`)).click();
    const restore = button(page, `Restore revision ${revision}`);
    expect([await isOnScreen(restore), await isOnScreen(difference.locator("pre"))]).toEqual([true, true]);
  }
  // The second click of a double click on the list may hit the button, which has scrolled under the pointer.
  await button(page, "Restore revision 3").dispatchEvent("click", { detail: 2 });
  expect(await button(page, "Restore revision 3").getAttribute("aria-disabled")).toBe("false");
  await inspect(page, "long-history");
  await button(page, "Restore revision 3").click();
  await shows(page, "Version 26");
  await page.close();
});
