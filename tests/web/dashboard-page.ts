import { expect } from "bun:test";
import type { Locator, Page } from "playwright-core";
import { Deployment } from "../harness/deployment.ts";
import { PATIENT } from "../harness/settings.ts";
import { waitFor } from "../harness/waiting.ts";
import { EtcdApi } from "../conformance/any-etcd/etcd-api.ts";
import { saveScreenshots } from "./browser.ts";

/** Starts a frontend, and a cluster unless `servers` is 0. */
export async function deploy(servers: number, settings = PATIENT) {
  await using stack = new AsyncDisposableStack();
  const cluster = stack.use(await Deployment.create({ settings }));
  const etcd = stack.adopt(new EtcdApi(cluster.frontendAddress), (created) => created.close());
  const pid = await cluster.startFrontend();
  if (servers > 0) await cluster.startRaft(servers);
  return Object.assign(stack.move(), { cluster, etcd, pid, url: `http://${cluster.frontendAddress}/` });
}

export function region(page: Page, name: string): Locator {
  return page.getByRole("region", { name, exact: true });
}

export function button(within: Page | Locator, name: string | RegExp): Locator {
  return within.getByRole("button", { name, exact: true });
}

export function treeRow(within: Page | Locator, name: string | RegExp): Locator {
  return within.getByRole("treeitem", { name, exact: true });
}

export function hasFocus(element: Locator): Promise<void> {
  return element.and(element.page().locator(":focus")).waitFor();
}

/** Runs an action that must ask a question, answers it, and returns its text, or else its type. */
export async function answer(
  page: Page,
  reply: "accept" | "dismiss",
  action: () => Promise<unknown>,
): Promise<string> {
  const asked = page.waitForEvent("dialog").then(async (dialog) => {
    await dialog[reply]();
    return dialog.message() || dialog.type();
  });
  return (await Promise.all([asked, action()]))[0];
}

/** Returns whether all of an element is in the window, and nothing clips or covers its middle. */
export function isOnScreen(element: Locator): Promise<boolean> {
  return element.evaluate((shown) => {
    const { x, top, bottom, width, height } = shown.getBoundingClientRect();
    const inFront = document.elementFromPoint(x + width / 2, top + height / 2);
    return top >= 0 && bottom <= innerHeight && shown.contains(inFront);
  });
}

export function shows(within: Page | Locator, text: string | RegExp): Promise<void> {
  return within.getByText(text).first().waitFor();
}

/** Waits until the page shows a leader other than `former`, and returns its name, such as "server-1". */
export async function shownLeader(page: Page, former = ""): Promise<string> {
  return page.locator(`[data-role=Leader]:not([aria-label="${former}"]) h2`).innerText();
}

export async function hasValue(field: Locator, value: string): Promise<void> {
  await waitFor(`the field has ${value}`, async () => (await field.inputValue()) === value);
}

/** Saves screenshots, and checks both themes against the accessibility rules of axe. */
export async function inspect(page: Page, name: string): Promise<void> {
  await saveScreenshots(page, name);
  await page.evaluate((await import("axe-core")).default.source);
  for (const colorScheme of ["dark", "light"] as const) {
    await page.emulateMedia({ colorScheme });
    const found: string[] = await page.evaluate(
      "axe.run().then(({ violations }) => violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`)))",
    );
    expect([name, colorScheme, found]).toEqual([name, colorScheme, []]);
  }
}

/** Removes the errors that Chromium logs for failed requests, when a test has made them fail. */
export function forgetFailedRequests(errors: string[]): void {
  errors.splice(0, errors.length, ...errors.filter((error) => !error.startsWith("Failed to load resource")));
}
