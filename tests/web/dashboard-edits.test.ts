import { expect } from "bun:test";
import { bytes } from "../conformance/any-etcd/etcd-api.ts";
import { browserTests } from "./browser.ts";
import {
  answer,
  button,
  deploy,
  forgetFailedRequests,
  hasValue,
  inspect,
  region,
  shows,
  treeRow,
} from "./dashboard-page.ts";

const longTest = browserTests();

longTest("an unsaved edit outlasts every move within the page", async (page) => {
  await using site = await deploy(1);
  for (const key of ["<i>a", "b"]) await site.cluster.put(key, `old ${key}`);
  await page.goto(`${site.url}#keys?key=b`);
  const [value, unsaved] = [page.getByLabel("Value"), region(page, "Unsaved edits")];
  await treeRow(region(page, "Keys"), /^<i>a/).click();
  await hasValue(value, "old <i>a");
  await value.fill("mine");
  await page.getByLabel("Prefix").fill("b");
  await shows(page, /^1 key$/);
  const moves = [
    () => page.goBack(),
    () => treeRow(region(page, "Keys"), /^b/).click(),
    () => button(page, "New key").click(),
    async () => {
      await page.getByRole("link", { name: "Cluster" }).click();
      await shows(page, "Healthy");
      await page.getByRole("link", { name: "Keys" }).click();
    },
  ];
  for (const move of moves) {
    await move();
    await button(unsaved, "<i>a").click();
    await hasValue(value, "mine");
  }

  await button(page, "New key").click();
  await page.getByLabel("Key", { exact: true }).fill("c");
  await value.fill("new");
  await inspect(page, "unsaved-edit");
  await button(unsaved, "<i>a").click();
  await hasValue(value, "mine");
  await button(page, "Save").click();
  await shows(page, "Version 2");
  await button(unsaved, "New key c").click();
  await button(page, "Create").click();
  await shows(page, "Version 1");
  expect([await site.cluster.get("<i>a"), await site.cluster.get("c")]).toEqual(["mine", "new"]);
  expect(await unsaved.count()).toBe(0);
  await page.close();
});

longTest("whatever would discard an edit asks first", async (page) => {
  await using site = await deploy(1);
  for (const value of ["first", "second"]) await site.cluster.put("a", value);
  await page.goto(`${site.url}#keys?key=a`);
  const value = page.getByLabel("Value");
  await value.fill("mine");
  await button(region(page, "History"), /^first/).click();
  for (const name of ["Reload", /^Restore/, "Delete"])
    expect(await answer(page, "dismiss", () => button(page, name).click())).toContain("unsaved edit");
  const departures = [
    () => page.evaluate(() => location.reload()),
    () => page.getByRole("link", { name: "Playground" }).click({ noWaitAfter: true }),
    () => page.close({ runBeforeUnload: true }),
  ];
  for (const leave of departures) expect(await answer(page, "dismiss", leave)).toBe("beforeunload");
  expect([await value.inputValue(), await site.cluster.get("a")]).toEqual(["mine", "second"]);

  await page.getByRole("link", { name: "Cluster" }).click();
  await shows(page, "Healthy");
  await site.cluster.put("a", "theirs");
  await page.goBack();
  await shows(page, "Another client has changed this key");
  await button(page, "Save").click();
  await shows(page, "Nothing was written");
  expect(await value.inputValue()).toBe("mine");
  await answer(page, "accept", () => button(page, "Reload").click());
  await hasValue(value, "theirs");

  // An edit that was undone is none.
  for (const text of ["mine", "theirs"]) await value.fill(text);
  page.on("dialog", () => expect.unreachable("nothing is unsaved"));
  await page.reload();
  await page.close();
});

longTest(
  "an edit outlasts its login, is hidden from other users, and ends with a logout",
  async (page, errors) => {
    await using site = await deploy(1);
    await site.cluster.put("a", "old");
    for (const name of ["root", "ann"]) {
      await site.etcd.call("Auth/UserAdd", { name, password: "password" });
      await site.etcd.call("Auth/UserGrantRole", { user: name, role: "root" });
    }
    await site.etcd.call("Auth/AuthEnable");
    const logIn = async (name: string): Promise<void> => {
      await button(page.getByRole("banner"), "Log in").click();
      await page.getByLabel("User").fill(name);
      await page.getByLabel("Password").fill("password");
      await page.keyboard.press("Enter");
      await button(page, "Log out").waitFor();
    };
    const endLogin = (): Promise<void> => page.evaluate(() => sessionStorage.clear());
    await page.goto(`${site.url}#keys?key=a`);
    const value = page.getByLabel("Value");
    await logIn("root");
    await value.fill("mine");
    expect(await answer(page, "dismiss", () => button(page, "Log out").click())).toContain("unsaved edit");
    await endLogin();
    await logIn("ann");
    await hasValue(value, "old");
    await endLogin();
    await logIn("root");
    await hasValue(value, "mine");
    await answer(page, "accept", () => button(page, "Log out").click());
    await logIn("root");
    await hasValue(value, "old");
    await page.close();
    forgetFailedRequests(errors);
  },
);

longTest("broken JSON replaces valid JSON only after a question", async (page) => {
  await using site = await deploy(1);
  await site.cluster.put("a", '{ "n": 1 }');
  await page.goto(`${site.url}#keys?key=a`);
  const save = async (text: string): Promise<void> => {
    await page.getByLabel("Value").fill(text);
    await button(page, "Save").click();
  };
  await save('{ "n": 2 }');
  await shows(page, "Version 2");
  expect(await answer(page, "dismiss", () => save('{ "n": 3'))).toContain("not valid JSON");
  expect(await site.cluster.get("a")).toBe('{ "n": 2 }');
  await answer(page, "accept", () => button(page, "Save").click());
  await shows(page, "Version 3");
  await save("plain");
  await shows(page, "Version 4");
  await page.close();
});

longTest(
  "after a conflict, the other value is shown beside the edit, which can then replace it",
  async (page) => {
    await using site = await deploy(1);
    await site.cluster.put("a", "port 80");
    await page.goto(`${site.url}#keys?key=a`);
    const [value, conflict] = [page.getByRole("textbox", { name: "Value" }), region(page, "Conflict")];
    await shows(region(page, "Watch"), "Live");
    // Without the watch, only the refused save reveals the conflict.
    await Promise.all([page.waitForResponse("**/kv/range"), button(page, "Pause").click()]);
    await value.fill("mine");
    await site.cluster.put("a", "port <b>81");
    await button(page, "Save").click();
    await shows(page, "Nothing was written");
    await button(conflict, "Show the other value").click();
    await hasValue(conflict.getByLabel("All of revision 3"), "port <b>81");
    expect(await conflict.locator("del, ins").allInnerTexts()).toEqual(["80", "<b>81"]);
    expect(await value.inputValue()).toBe("mine");
    await inspect(page, "conflict");

    // Keeping the edit writes nothing, and permits no save over a version that was not shown.
    await site.cluster.put("a", "unseen");
    await button(conflict, "Keep my edit").click();
    await shows(page, "Version 2");
    expect(await page.getByRole("alert").count()).toBe(0);
    await button(page, "Save").click();
    await shows(page, "Nothing was written");
    expect(await site.cluster.get("a")).toBe("unseen");
    await button(conflict, "Show the other value").click();
    await hasValue(conflict.getByLabel("All of revision 4"), "unseen");
    await value.fill("merged");
    await button(conflict, "Keep my edit").click();
    await button(page, "Save").click();
    await shows(page, "Version 4");
    expect(await site.cluster.get("a")).toBe("merged");

    await button(page, "Resume").click();
    await value.fill("again");
    await site.etcd.call("KV/DeleteRange", { key: bytes("a") });
    await button(conflict, "Show the other value").click();
    await shows(conflict, "The key is deleted.");
    await button(conflict, "Keep my edit").click();
    await button(page, "Create").click();
    await shows(page, "Version 1");
    expect(await site.cluster.get("a")).toBe("again");
    await page.close();
  },
);
