import { expect, test } from "bun:test";
import { pageResponse } from "../../src/web/pages.ts";

test.each(["/", "/playground"])(
  "the page %s and every file that it names are served from source",
  async (path) => {
    const page = await pageResponse(path);
    expect(page?.headers.get("content-type")).toStartWith("text/html");
    expect(page?.headers.get("content-security-policy")).toContain("frame-ancestors 'none'");
    const named = Array.from(((await page?.text()) ?? "").matchAll(/(?:src|href)="([^"]+)"/g));
    expect(named.filter(([, name]) => !name?.startsWith("./"))).toEqual([]);
    const files = await Promise.all(named.map(([, name = ""]) => pageResponse(name.slice(1))));
    const types = files.map((file) => file?.headers.get("content-type")?.split(";")[0]);
    expect(types.toSorted()).toEqual(["image/svg+xml", "text/css", "text/javascript"]);
  },
);

test("no other file is served", async () => {
  for (const path of ["/pages.ts", "/../package.json", "/etc/passwd"])
    expect(await pageResponse(path)).toBeNull();
});
