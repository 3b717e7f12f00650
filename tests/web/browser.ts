/** Drives the Chromium of this machine: the executable in CHROMIUM, or else one on PATH. */
import { afterAll, expect } from "bun:test";
import { join } from "node:path";
import type { Browser, BrowserContextOptions, Page } from "playwright-core";
import { needs, needsProgram } from "../needs.ts";

const CHROMIUM =
  process.env["CHROMIUM"] ??
  Bun.which("chromium") ??
  Bun.which("chromium-browser") ??
  Bun.which("google-chrome");

/** Generous, because tests also run on machines that are busy with other work. */
const DEADLINE_MS = 60_000;
const TEST_TIMEOUT_MS = 900_000;

const SCREENSHOTS = join(import.meta.dir, "../../dist/reports/screenshots");
const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 375, height: 740 };

/** `errors` collects the errors in the console. The test fails unless it is empty at the end. */
type PageTest = (page: Page, errors: string[]) => Promise<void>;

type BrowserTest = (name: string, run: PageTest, options?: BrowserContextOptions) => void;

/** Returns a function that declares long tests with a new page each. The tests of a file share one browser. They may need a further `program`. */
export function browserTests(program?: string): BrowserTest {
  let browser: Promise<Browser> | null = null;
  afterAll(async () => (await browser)?.close(), DEADLINE_MS);
  return (name, run, options = {}) => {
    const body = async (): Promise<void> => inNewPage(await (browser ??= launch()), run, options);
    const declarations =
      CHROMIUM !== null && program !== undefined
        ? needsProgram(program)
        : needs("Chromium", CHROMIUM !== null);
    declarations.longTest(name, body, TEST_TIMEOUT_MS);
  };
}

async function launch(): Promise<Browser> {
  const { chromium } = await import("playwright-core");
  return chromium.launch({ executablePath: CHROMIUM ?? "", args: ["--disable-gpu", "--disable-quic"] });
}

async function inNewPage(browser: Browser, run: PageTest, options: BrowserContextOptions): Promise<void> {
  await using context = await browser.newContext({ viewport: DESKTOP, locale: "en-US", ...options });
  context.setDefaultTimeout(DEADLINE_MS);
  const page = await context.newPage();
  const errors: string[] = [];
  page.on("pageerror", (error) => errors.push(error.stack ?? error.message));
  page.on("console", (message) => {
    if (message.type() === "error") errors.push(message.text());
  });
  await run(page, errors);
  expect(errors).toEqual([]);
}

/** Saves screenshots in both themes, on a phone and on a desktop. Fails if the page scrolls sideways. */
export async function saveScreenshots(page: Page, name: string): Promise<void> {
  for (const [screen, size] of Object.entries({ phone: PHONE, desktop: DESKTOP })) {
    await page.setViewportSize(size);
    for (const colorScheme of ["dark", "light"] as const) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({
        path: join(SCREENSHOTS, `${name}-${screen}-${colorScheme}.png`),
        fullPage: true,
      });
    }
    expect(await page.evaluate(() => document.documentElement.scrollWidth)).toBeLessThanOrEqual(size.width);
  }
}

/** Returns the time from the start of the navigation to the first contentful paint. */
export function firstPaintMs(page: Page): Promise<number> {
  return page.evaluate(() => {
    return new Promise<number>((resolve) => {
      new PerformanceObserver((entries) => {
        for (const { startTime } of entries.getEntriesByName("first-contentful-paint")) resolve(startTime);
      }).observe({ type: "paint", buffered: true });
    });
  });
}
