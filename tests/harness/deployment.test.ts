import { expect, setDefaultTimeout } from "bun:test";
import { existsSync, readFileSync, realpathSync, writeFileSync } from "node:fs";
import { hostname } from "node:os";
import { $ } from "bun";
import { longTest } from "../long-test.ts";
import { needs } from "../needs.ts";
import { Deployment } from "./deployment.ts";
import { whyUnavailable } from "./network-namespaces.ts";
import { hasEnded } from "./processes.ts";
import { earlierRelease, EXECUTABLE, realEtcd } from "./programs.ts";
import { PATIENT } from "./settings.ts";
import { waitFor } from "./waiting.ts";

// A first run builds etcd.
setDefaultTimeout(900_000);

const RELEASE = "9f757db6";
const HAS_RELEASE =
  (await $`git -C ${import.meta.dir} cat-file -e ${RELEASE}`.quiet().nothrow()).exitCode === 0;
const HAS_GO = Bun.which("go") !== null;
const HAS_NAMESPACES = whyUnavailable() === null;
const IDS = [0, 1];
const PAIR = { key: btoa("key"), value: btoa("value") };

function insist(cluster: Deployment, n: number, path: string, body: object): Promise<unknown> {
  return waitFor(`${path} at m${n}`, () => cluster.call(n, path, body));
}

async function expectPairAt(cluster: Deployment, n: number, program: string): Promise<void> {
  expect(await insist(cluster, n, "kv/range", { key: PAIR.key })).toMatchObject({ kvs: [PAIR] });
  expect(realpathSync(`/proc/${cluster.process(n).pid}/exe`)).toBe(realpathSync(program));
}

function namesOfThisMachine(): readonly string[] {
  return [hostname(), readFileSync("/etc/hosts", "utf8"), readFileSync("/etc/resolv.conf", "utf8")];
}

needs("the git history", HAS_RELEASE).longTest.each(["native", "etcd"] as const)(
  "with %s flags, one member of an earlier release restarts with this build",
  async (style) => {
    const program = earlierRelease(RELEASE);
    await using cluster = await Deployment.create({ style, program, settings: PATIENT });
    await cluster.bootstrap(IDS);
    await insist(cluster, 0, "kv/put", PAIR);
    await cluster.stop([1]);
    await cluster.start(1, { program: EXECUTABLE });
    await expectPairAt(cluster, 0, program);
    await expectPairAt(cluster, 1, EXECUTABLE);
  },
);

needs("Go and network namespaces", HAS_GO && HAS_NAMESPACES).longTest.each(["http", "https"])(
  "members of etcd and of RaftKV find each other by name, over %s",
  async (scheme) => {
    for (const program of [await realEtcd(), EXECUTABLE]) {
      const tls = scheme === "https";
      await using cluster = await Deployment.create({ style: "etcd", program, tls, namespaces: IDS.length });
      await cluster.bootstrap(IDS);
      await insist(cluster, 0, "kv/put", PAIR);
      await expectPairAt(cluster, 1, program);
      const list = JSON.stringify(await insist(cluster, 0, "cluster/member/list", {}));
      for (const n of IDS) expect(list).toContain(`"peerURLs":["${scheme}://${cluster.network.nameOf(n)}:`);
      if (program === EXECUTABLE) expect((await cluster.leader(IDS)).members).toHaveLength(IDS.length);
    }
  },
);

needs("network namespaces", HAS_NAMESPACES).describe("in namespaces", () => {
  longTest("a frontend and a command reach native members by name, with TLS", async () => {
    await using cluster = await Deployment.create({ settings: PATIENT, tls: true, namespaces: IDS.length });
    await cluster.bootstrap(IDS);
    await cluster.startFrontend("--servers", cluster.peers(IDS));
    await insist(cluster, 0, "kv/put", PAIR);
    expect(await cluster.run("get", "key", "--tls=alice", "--timeout=60")).toMatchObject({
      stdout: "value",
    });
    expect((await cluster.leader(IDS)).members[1]?.address).toStartWith(cluster.network.nameOf(1));
  });

  longTest("each machine has its own names, and no route beyond its network", async () => {
    const before = namesOfThisMachine();
    await using cluster = await Deployment.create({ namespaces: IDS.length });
    await using other = await Deployment.create({ namespaces: 1 });
    const { network } = cluster;
    const outputOn = async (n: number, ...command: readonly string[]): Promise<string> =>
      (await cluster.spawn("command", command, n).ended).output;
    expect(await outputOn(0, "hostname")).toBe(network.nameOf(0));
    expect(await outputOn(0, "cat", "/etc/resolv.conf")).toBe("nameserver 127.0.0.1");
    expect(await outputOn(0, "ip", "route")).toMatch(/^10\.\d+\.\d+\.0\/24 dev eth0 .*$/);
    expect(await outputOn(0, "getent", "hosts", other.network.nameOf(0))).toBe("");

    writeFileSync(`${network.etcOf(1)}/hosts`, "");
    expect(await outputOn(0, "getent", "hosts", network.nameOf(1))).toStartWith(`${network.addressOf(1)} `);
    expect(await outputOn(1, "getent", "hosts", network.nameOf(0))).toBe("");
    expect(namesOfThisMachine()).toEqual(before);
  });
});

longTest("a start that fails rejects with the member's output", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await expect(cluster.start(0, { flags: ["--no-such-flag"] })).rejects.toThrow(
    /m0 has ended: .*no-such-flag/s,
  );
});

longTest("closing ends a paused member that a frontend has started, and removes the directory", async () => {
  await using cluster = await Deployment.create({ settings: PATIENT });
  const frontend = await cluster.startFrontend();
  await cluster.startRaft(1);
  const pids = [frontend, ...cluster.pids(0)];
  cluster.pause(0);
  await cluster.close();
  expect(pids.map(hasEnded)).toEqual([true, true]);
  expect(existsSync(cluster.directory)).toBeFalse();
});
