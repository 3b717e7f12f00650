import { expect, test } from "bun:test";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { probePort } from "../../../src/net/dialing/port-probe.ts";
import { askStatus } from "../../../src/net/probe.ts";
import { Deployment } from "../../harness/deployment.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

test("N3: a missing Unix socket is not taken for a silent one", async () => {
  const error = await askStatus(ANONYMOUS_PLAINTEXT_DIALER, `${import.meta.dir}/missing.sock:0`, 60_000);
  expect(String(error)).toEndWith("the socket does not exist");
});

test("a port is open while a process listens, and then refuses", async () => {
  const listener = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
  const address = `localhost:${listener.port}`;
  expect(await probePort(address)).toBe("open");
  listener.stop(true);
  expect(await probePort(address)).toBe("refused");
});

needs("network namespaces", whyUnavailable() === null).describe("in namespaces", () => {
  longTest("a machine without a route, a cable or a name does not count as stopped", async () => {
    await using cluster = await Deployment.create({ namespaces: 4 });
    const { network } = cluster;
    await network.runOn(0, "ip", "route", "add", "unreachable", network.addressOf(2));
    await network.runOn(3, "ip", "link", "set", "eth0", "down");
    // ARP gives up after 3 s, so one of these probes sees that.
    const script = `
      const { probePort } = await import("${import.meta.resolve("../../../src/net/dialing/port-probe.ts")}");
      for (const host of ${JSON.stringify([1, 2, 3, 4].map((n) => network.nameOf(n)))}) {
        const probes = [0, 2400, 2800].map((ms) => Bun.sleep(ms).then(() => probePort(host + ":2379")));
        Promise.all(probes).then((states) => states.includes("refused") && console.log(host));
      }`;
    const end = await cluster.spawn("probe", [process.execPath, "-e", script], 0).ended;
    expect(end).toEqual({ code: 0, output: network.nameOf(1) });
  });
});
