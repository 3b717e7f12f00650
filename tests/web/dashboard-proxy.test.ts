/** Runs the manual's nginx block in front of a frontend and a member. */
import { expect } from "bun:test";
import { join } from "node:path";
import { Deployment } from "../harness/deployment.ts";
import { PATIENT } from "../harness/settings.ts";
import { waitFor } from "../harness/waiting.ts";
import { blocksIn, readPage } from "../system/manual/pages.ts";
import { browserTests } from "./browser.ts";
import { forgetFailedRequests, region, shows, treeRow } from "./dashboard-page.ts";

const longTest = browserTests("nginx");

/** Chromium resolves every name under localhost by itself. For RaftKV, it is a host name like any other. */
const HOST = "kv.localhost";

/** Starts nginx at the address of an unused member, and resolves to its port. */
async function startNginx(cluster: Deployment, upstream: string): Promise<string> {
  const [block = ""] = blocksIn(readPage("docs/deploying.md"), "nginx");
  const address = cluster.address(4);
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
    (name) => `${name}_temp_path ${name};`,
  );
  // This proxy, unlike the manual's, does not redirect to the trailing slash.
  const bare = `location = /bare { proxy_pass http://${upstream}/; } ${block.replace("/raftkv/", "/bare/")}`;
  const server = `server { listen ${address}; ${block} ${bare} }`.replaceAll("127.0.0.1:8001", upstream);
  const path = join(cluster.directory, "nginx.conf");
  await Bun.write(
    path,
    `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; ${temporary.join(" ")} ${server} }`,
  );
  cluster.spawn("nginx", ["nginx", "-p", cluster.directory, "-e", "stderr", "-c", path]);
  await waitFor("nginx serves", async () => (await fetch(`http://${address}/raftkv/version`)).ok);
  return address.split(":")[1] ?? "";
}

for (const kind of ["frontend", "member"]) {
  longTest(
    `behind the manual's nginx, the dashboard of a ${kind} works, and other sites are refused`,
    async (page, errors) => {
      await using cluster = await Deployment.create({ settings: PATIENT });
      const upstream = kind === "frontend" ? cluster.frontendAddress : cluster.address(0);
      if (kind === "frontend") await cluster.startFrontend("--start", "1", "--http-hosts", HOST);
      else await cluster.bootstrap([0], { flags: ["--http-hosts", HOST] });
      const put = (key: string): Promise<unknown> =>
        waitFor(
          "the put",
          async () => (await cluster.run("put", key, `${key} value`, "--address", upstream)).code === 0,
        );
      await put("first");
      const port = await startNginx(cluster, upstream);
      const base = `http://${HOST}:${port}/raftkv`;

      await page.goto(`${base}#keys`);
      await treeRow(page, /^first/).waitFor();
      await put("second");
      await shows(region(page, "Watch"), "second value");
      await page.getByRole("link", { name: "Playground" }).click();
      await page.waitForURL(`${base}/playground`);
      await page.getByRole("link", { name: "Cluster", exact: true }).click();
      await page.getByRole("link", { name: "metrics" }).click();
      await shows(page, "raftkv_connections");
      expect(page.url()).toBe(`${base}/metrics`);
      expect(errors.filter((error) => !error.includes("404"))).toEqual([]);

      await page.goto(`http://${HOST}:${port}/bare#keys`, { waitUntil: "commit" });
      await treeRow(page, /^second/).waitFor();
      await page.close();
      forgetFailedRequests(errors);

      const post = async (host: string, origin: string): Promise<number> => {
        const request = { method: "POST", body: "{}", headers: { host, origin } };
        return (await fetch(`http://127.0.0.1:${port}/raftkv/v3/maintenance/status`, request)).status;
      };
      expect([
        await post(HOST, `https://${HOST}`),
        await post(HOST, "https://other.example"),
        await post("other.example", "http://other.example"),
      ]).toEqual([200, 403, 403]);
    },
  );
}
