import { expect } from "bun:test";
import { bytes } from "../conformance/any-etcd/etcd-api.ts";
import { browserTests } from "./browser.ts";
import {
  button,
  deploy,
  forgetFailedRequests,
  hasFocus,
  hasValue,
  inspect,
  isOnScreen,
  region,
  shows,
  treeRow,
} from "./dashboard-page.ts";

const longTest = browserTests();

longTest(
  "a link opens a key in the tree, back and forward work, and folders follow changes",
  async (page) => {
    await using site = await deploy(1);
    const markup = "<img src=x onerror=alert(1)>&key=%41#ü";
    for (const key of ["/app/a/1", "/app/a/2", `/app/${markup}`, "plain"]) await site.cluster.put(key, key);
    await site.etcd.call("KV/Put", { key: Buffer.from([0xff, 0]), value: bytes("binary") });
    const [tree, value] = [region(page, "Keys"), page.getByLabel("Value")];
    await page.goto(`${site.url}#keys?key=/app/a/2`);
    await hasValue(value, "/app/a/2");
    expect(await treeRow(tree, /^2 /).getAttribute("aria-selected")).toBe("true");
    await treeRow(tree, /^<img/).click();
    await hasValue(value, `/app/${markup}`);
    expect(await page.locator("main img").count()).toBe(0);
    await treeRow(tree, /^\\xff\\x00/).click();
    await hasValue(value, "binary");
    expect(page.url()).toEndWith("#keys?key=%FF%00");
    await page.goBack();
    await hasValue(value, `/app/${markup}`);
    await site.cluster.put("/app/a/3", "new");
    await treeRow(tree, "a/ 3 keys 43 B 0 B").waitFor();
    await treeRow(tree, "3 11 B 0 B").waitFor();
    await page.goForward();
    await page.reload();
    await hasValue(value, "binary");
    await page.close();
  },
);

longTest(
  "the tree is one tab stop with arrow keys, and the focus outlasts its row and a form",
  async (page) => {
    await using site = await deploy(1);
    for (const key of ["a/1", "a/2", "b", "c"]) await site.cluster.put(key, "v");
    await page.goto(`${site.url}#keys`);
    await shows(page, "4 keys");
    await button(page, "New key").focus();
    const press = async (key: string, row: RegExp): Promise<void> => {
      await page.keyboard.press(key);
      await hasFocus(treeRow(page, row));
    };
    await press("Tab", /^a\//);
    await press("ArrowRight", /^a\//);
    await treeRow(page, /^2 /).waitFor();
    await press("ArrowRight", /^1 /);
    await press("ArrowDown", /^2 /);
    await press("ArrowLeft", /^a\//);
    await press("ArrowLeft", /^a\//);
    await press("ArrowDown", /^b /);
    await press("End", /^c /);
    await press("ArrowUp", /^b /);
    await press("Home", /^a\//);
    await press("b", /^b /);
    await page.keyboard.press("Tab");
    await hasFocus(button(page, "Find deleted keys"));
    await press("Shift+Tab", /^b /);
    await site.etcd.call("KV/DeleteRange", { key: bytes("b") });
    await hasFocus(treeRow(page, /^c /));
    await page.keyboard.press("Enter");
    await hasValue(page.getByLabel("Value"), "v");

    await button(page, "New key").press("Enter");
    await button(page, "Cancel").press("Enter");
    await hasFocus(button(page, "New key"));
    await shows(page, "Version 1");
    await page.close();
  },
);

longTest(
  "slow folders outlast the frontend's default timeout, and the status is still polled",
  async (page, errors) => {
    await using site = await deploy(1);
    const folders = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for (const name of folders) for (const n of [1, 2]) await site.cluster.put(`${name}/${name}${n}`, "v");
    const statuses = new Set<number>();
    page.on("response", (response) => {
      if (response.url().endsWith("/Children")) statuses.add(response.status());
    });
    const tree = region(page, "Keys");
    await page.goto(`${site.url}#keys`);
    await shows(tree, "16 keys");

    site.cluster.pause(0);
    for (const name of folders) await treeRow(tree, new RegExp(`^${name}/ 2 keys`)).click();
    const withoutDeadline = await fetch(`${site.url}v3/raftkv/Children`, { method: "POST", body: "{}" });
    expect(withoutDeadline.status).toBe(503);
    // A browser has six connections to a server. If the folders took all of them, this would wait for their timeout.
    await page.waitForResponse("**/Status");
    site.cluster.resume(0);

    for (const name of folders) await treeRow(tree, new RegExp(`^${name}2 `)).waitFor();
    expect([...statuses]).toEqual([200]);
    await page.close();
    forgetFailedRequests(errors);
  },
);

longTest("the open key has a row, also if it or its folder is beyond the listed entries", async (page) => {
  await using site = await deploy(1);
  for (const folder of ["", "z/"]) {
    for (let n = 100; n < 250; n++) await site.cluster.put(`${folder}k${n}`, "v");
  }
  const tree = region(page, "Keys");
  const selected = tree.getByRole("treeitem", { selected: true });
  await page.goto(`${site.url}#keys?key=z/k240`);
  await shows(selected, "k240");
  expect(await isOnScreen(selected)).toBe(true);
  expect(await tree.getByText(/\d+ more/).allInnerTexts()).toEqual([
    expect.stringContaining("49 more"),
    expect.stringContaining("50 more"),
  ]);
  await inspect(page, "tree-unlisted");
  await treeRow(tree, "Show more").first().click();
  await treeRow(tree, /^k249 /).waitFor();
  expect(await selected.count()).toBe(1);

  await page.goto(`${site.url}#keys?key=k230`);
  await shows(selected, "k230");
  expect(await isOnScreen(selected)).toBe(true);
  await site.etcd.call("KV/DeleteRange", { key: bytes("k230") });
  await selected.waitFor({ state: "detached" });
  await page.close();
});

longTest("a million keys are browsed, ordered by size and searched", async (page) => {
  await using site = await deploy(1);
  const file = Bun.file(`${site.cluster.directory}/keys.jsonl`);
  const writer = file.writer();
  for (let n = 0; n < 1_000_000; n++) {
    const folder = n % 10 === 0 ? `pods/team-${n % 70}` : "events/default";
    const key = n < 3 ? `/registry/secrets/default/token-${n}` : `/registry/${folder}/web-${n}`;
    await writer.write(`${JSON.stringify({ key, value: n === 777_777 ? "large ".repeat(999) : "small" })}\n`);
  }
  await writer.end();
  const imported = await site.cluster.run("import", "keys.jsonl");
  expect(imported).toMatchObject({ code: 0 });

  const tree = region(page, "Keys");
  await page.goto(`${site.url}#keys`);
  await shows(tree, "1,000,000 keys");
  await treeRow(tree, /^pods\/ 99,999 keys/).click();
  await treeRow(tree, /^team-60\//).waitFor();
  await inspect(page, "tree");
  await page.getByLabel("Order").selectOption("Largest first");
  await treeRow(tree, /^events\/default\/ 899,998 keys/).click();
  await shows(tree, "899,898 more");
  await treeRow(tree, /^web-777777 6.03 kB/).click();
  await shows(page, "Version 1");
  await inspect(page, "tree-largest");
  await page.getByLabel("Kind of search").selectOption("Contains");
  await page.getByLabel("Part of a key").fill("web-99999");
  await shows(tree, /^11 keys$/);
  await treeRow(tree, /^pods\/team-\d+\/web-999990/).waitFor();
  await inspect(page, "tree-search");
  await page.close();
});
