import { expect } from "bun:test";
import { waitFor } from "../harness/waiting.ts";
import { bytes } from "../conformance/any-etcd/etcd-api.ts";
import { browserTests, saveScreenshots } from "./browser.ts";
import {
  button,
  deploy,
  forgetFailedRequests,
  hasFocus,
  hasValue,
  inspect,
  region,
  shownLeader,
  shows,
  treeRow,
} from "./dashboard-page.ts";

const longTest = browserTests();

longTest(
  "the leader is killed from the page, a new one appears, and a watching client sees an edit",
  async (page) => {
    await using site = await deploy(3);
    await site.cluster.put("greeting", "hello");
    const watch = site.etcd.watch();
    await watch.create("greeting");
    await page.goto(site.url);
    page.on("dialog", (dialog) => void dialog.accept());
    const killed = await shownLeader(page);
    await button(region(page, killed), "Kill").click();
    await shows(region(page, "Events"), `${await shownLeader(page, killed)} was elected in term`);
    await waitFor("the process has ended", () => site.cluster.pids(Number(killed.at(-1))).length === 0);

    await page.getByRole("link", { name: "Keys" }).click();
    await treeRow(page, /^greeting/).click();
    await page.getByLabel("Value").fill("grüezi");
    await button(page, "Save").click();
    expect(await watch.events(1)).toEqual(["put greeting=grüezi @3"]);
    await shows(region(page, "Watch"), "grüezi");
    await button(region(page, "History"), /^hello/).click();
    await button(page, "Restore revision 2").click();
    await hasValue(page.getByLabel("Value"), "hello");
    watch.cancel();
    await page.close();
  },
);

longTest(
  "a cluster is started and operated from the page, which outlives the frontend",
  async (page, errors) => {
    await using site = await deploy(0);
    await page.goto(`${site.url}#cluster?range=5m`);
    await shows(page, "There is no cluster yet");
    await inspect(page, "no-cluster");
    await button(page, "Start 3 members").click();
    await shows(page, "Healthy");
    // Status has failed while there was no cluster.
    forgetFailedRequests(errors);
    const load = site.cluster.run("bench", "--rate", "100", "--reads", "0.7", "--duration", "20");
    await shows(region(page, "Throughput"), /^[1-9].*\/s$/);
    await shows(region(page, "Latency"), /\d ms$/);
    await shows(region(page, "server-0"), /\d MB$/);

    const first = await shownLeader(page);
    await button(page, "Make leader").first().press("Enter");
    const second = await shownLeader(page, first);
    await hasFocus(region(page, second).getByRole("heading"));
    await button(region(page, second), "Stop").click();
    await shows(region(page, second), "Stopped");
    await shows(region(page, "Problems"), `${second} was stopped cleanly`);
    expect(await load).toMatchObject({ stderr: "" });
    await inspect(page, "cluster");

    // Without a listener, the question is dismissed.
    await button(region(page, first), "Kill").click();
    await site.cluster.put("still", "served");
    page.once("dialog", (dialog) => void dialog.accept());
    await button(region(page, first), "Kill").click();
    await shows(page, "No majority");
    for (const name of [first, second]) await button(region(page, name), "Start").click();
    await shows(page, "Healthy");
    await page.getByLabel("Search events").fill("killed");
    await shows(region(page, "Events").getByRole("list"), first);
    await page.getByLabel("Search events").fill("");
    await site.cluster.startServer(3);
    await shows(page, "server-3 was added");
    expect(errors).toEqual([]);

    await site.cluster.stopFrontend("SIGKILL");
    await shows(page, "RaftKV does not answer");
    await saveScreenshots(page, "disconnected");
    expect(await page.getByRole("button").count()).toBe(0);
    await site.cluster.startFrontend("--servers", site.cluster.address(0));
    await shows(page, "Make leader");
    expect(await button(page, "Kill").count()).toBe(0);
    await page.close();
    forgetFailedRequests(errors);
  },
);

longTest("keys are searched, created, restored and deleted with the keyboard", async (page, errors) => {
  await using site = await deploy(1);
  const { cluster, etcd } = site;
  for (let n = 100; n < 220; n++) await cluster.put(`/jobs/${n}`, "queued");
  for (let n = 1; n <= 7; n++) await cluster.put("/config/api", `{ "replicas": ${n} }`);
  await page.goto(`${site.url}#keys`);
  await treeRow(page, /^\/jobs\/ 120 keys/).press("Enter");
  await treeRow(page, "Show more").press("Enter");
  await treeRow(page, /^219/).waitFor();
  await page.getByLabel("Prefix").fill("/config/");
  await shows(page, /^1 key$/);

  await button(page, "New key").press("Enter");
  await page.keyboard.press("End");
  for (const text of ["banner", "<b>Welcome</b>"]) {
    await page.keyboard.type(text);
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press("Enter");
  await shows(region(page, "Watch"), "/config/banner <b>Welcome</b>");
  await shows(page, "Version 1");
  page.once("dialog", (dialog) => void dialog.accept());
  await button(page, "Delete").press("Enter");
  await shows(region(page, "Watch"), "delete");
  expect(await cluster.get("/config/banner")).toBeNull();

  await page.getByLabel("Prefix").fill("/");
  await shows(page, "121 keys");
  await treeRow(page, /^\/config\/api/).press("Enter");
  await button(page, /"replicas": 1/).press("Enter");
  await button(page, /^Restore/).press("Enter");
  await shows(page, "Version 8");
  expect(await cluster.get("/config/api")).toBe('{ "replicas": 1 }');
  await inspect(page, "keys");
  expect(errors).toEqual([]);

  const { header } = await etcd.call("KV/Range", { key: bytes("/") });
  await etcd.call("KV/Compact", { revision: header.revision });
  await button(page, "Reload").click();
  await shows(page, `The history before revision ${header.revision} was compacted`);
  await page.close();
  forgetFailedRequests(errors);
});

longTest(
  "an edit keeps binary values and leases, and never overwrites a write of another client",
  async (page) => {
    await using site = await deploy(1);
    const { etcd } = site;
    const [key, value, lease] = [Buffer.from([0xff, 0]), Buffer.from([0x80, 13, 10]), "9007199254740993"];
    await etcd.call("Lease/LeaseGrant", { ID: lease, TTL: 3600 });
    await etcd.call("KV/Put", { key, value: bytes("first") });
    await page.goto(`${site.url}#keys`);
    await treeRow(page, /^\\xff\\x00/).click();
    await page.getByLabel("Value").fill("mine");
    await etcd.call("KV/Put", { key, value, lease });
    await shows(page, "Another client has changed this key");
    await button(page, "Save").click();
    await shows(page, "Nothing was written");
    await hasValue(page.getByLabel("Value"), "mine");
    page.once("dialog", (dialog) => void dialog.accept());
    await button(page, "Reload").click();
    await hasValue(page.getByLabel("Value in base64"), value.toString("base64"));
    await button(page, "Save").click();
    await shows(page, "Version 3");
    expect((await etcd.call("KV/Range", { key })).kvs).toMatchObject([{ value, lease }]);
    await page.close();
  },
);

longTest(
  "the watch pauses in a flood of changes, and continues after a restart of the frontend",
  async (page, errors) => {
    await using site = await deploy(1);
    for (let batch = 0; batch < 20; batch++) {
      const success = Array.from({ length: 100 }, (_, n) => ({
        request_put: { key: bytes(`${batch}/${n}`) },
      }));
      await site.etcd.call("KV/Txn", { success });
    }
    await page.goto(`${site.url}#keys`);
    await shows(page, "2,000 keys");
    await site.etcd.call("KV/DeleteRange", { key: bytes("0"), range_end: bytes("a") });
    await shows(page, "keys changed in a second");
    await shows(page, /^0 keys$/);
    await button(page, "Resume").click();
    await site.cluster.stopFrontend("SIGKILL");
    await site.cluster.startFrontend();
    await site.cluster.put("later", "");
    await shows(region(page, "Keys"), "later");
    await page.close();
    forgetFailedRequests(errors);
  },
);
