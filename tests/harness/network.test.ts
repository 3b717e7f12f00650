import { expect, test } from "bun:test";
import { Resolver } from "node:dns/promises";
import { longTest } from "../long-test.ts";
import { needs } from "../needs.ts";
import { Deployment } from "./deployment.ts";
import { Firewall } from "./firewall.ts";
import { NameServer } from "./name-server.ts";
import { whyUnavailable } from "./network-namespaces.ts";
import { waitFor } from "./waiting.ts";

test("the name server answers from its records, and has faults", async () => {
  using server = await NameServer.start();
  const resolver = (): Resolver => {
    const withoutCache = new Resolver({ timeout: 60_000, tries: 1 });
    withoutCache.setServers([server.address]);
    return withoutCache;
  };
  server.records.set("a.test", ["127.0.0.2", "::1", "127.0.0.3"]);
  expect(await resolver().resolve6("a.test")).toEqual(["::1"]);
  expect(await resolver().resolvePtr("3.0.0.127.in-addr.arpa")).toEqual(["a.test"]);
  await expect(resolver().resolve4("b.test")).rejects.toMatchObject({ code: "ENOTFOUND" });

  server.freeze();
  server.records.set("a.test", ["127.0.0.4"]);
  server.fail("silent", ["127.0.0.9"]);
  expect(await resolver().resolve4("a.test")).toEqual(["127.0.0.2", "127.0.0.3"]);
  server.fail("nxdomain");
  await expect(resolver().resolve4("a.test")).rejects.toMatchObject({ code: "ENOTFOUND" });
  server.heal();
  expect(await resolver().resolve4("a.test")).toEqual(["127.0.0.4"]);
});

needs("network namespaces and nft", whyUnavailable() === null && Bun.which("nft") !== null).describe(
  "in namespaces",
  () => {
    longTest(
      "machines swap their addresses, and the second name server answers for a silent first",
      async () => {
        await using cluster = await Deployment.create({ namespaces: 2 });
        const { network } = cluster;
        const first = await network.serveNames();
        await network.serveNames(`search ${network.domain}\noptions timeout:1`);
        const lookUp = async (): Promise<string> =>
          (await cluster.spawn("getent", ["getent", "ahostsv4", "m1"], 0).ended).output;
        first.freeze();
        await network.move(new Map([0, 1].map((n) => [n, network.addressOf(1 - n)])));
        expect(await network.runOn(1, "ip", "address")).toContain(`${network.firstAddressOf(0)}/24`);
        expect(await lookUp()).toStartWith(`${network.firstAddressOf(1)} `);
        first.fail("silent");
        expect(await lookUp()).toStartWith(`${network.firstAddressOf(0)} `);
      },
    );

    longTest("a forgotten connection is silent, and a new one works until it is reset", async () => {
      await using cluster = await Deployment.create({ namespaces: 2 });
      const { network } = cluster;
      const firewall = new Firewall(network);
      const address = `7000, "${network.addressOf(0)}"`;
      const listen = `net.createServer((s) => s.on("error", (e) => console.log(e.code)).pipe(s)).listen(${address}, () => console.log("up"))`;
      const talk = `const s = net.connect(${address}).on("data", () => console.log("echo")).on("close", () => process.exit()); setInterval(() => s.write("x"), 20)`;
      const start = async (name: string, script: string, n: number): Promise<void> => {
        const started = cluster.spawn(name, [process.execPath, "-e", script], n);
        await waitFor(`${name} works`, () => /^(up|echo)/.test(started.output()));
      };
      await start("server", listen, 0);
      await start("old", talk, 1);
      expect(await firewall.forget([0, 1], 60_000)).toBe(0);
      expect(await firewall.forget([0, 1])).toBe(1);
      await waitFor("packets are sent again", async () =>
        (await network.runOn(1, "ss", "-tni")).includes("backoff:"),
      );
      await start("new", talk, 1);
      await firewall.reset([0]);
      await waitFor("the new connection ends", () => !cluster.isRunning("new"));
      expect(cluster.isRunning("old")).toBeTrue();
    });
  },
);
