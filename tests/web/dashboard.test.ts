import { expect } from "bun:test";
import { Deployment } from "../cluster/deployment.ts";
import { browserTests, firstPaintMs, saveScreenshots } from "./browser.ts";

const { longTest } = browserTests();

longTest("the executable serves the dashboard", async (page) => {
  const deployment = await Deployment.create();
  try {
    await deployment.startFrontend();
    await page.goto(`http://${deployment.frontendAddress}/`);
    expect(await firstPaintMs(page)).toBeGreaterThan(0);
    await saveScreenshots(page, "cluster");
  } finally {
    await deployment.close();
  }
});
