/** Faults of names and connections, for the processes that `make outages` does not run. */
import { expect } from "bun:test";
import { S3StandIn } from "../../backup/objects/s3/s3-stand-in.ts";
import { Deployment } from "../../harness/deployment.ts";
import { Firewall } from "../../harness/firewall.ts";
import { CLIENT_MACHINE } from "../../harness/layout.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

const ALL = [0, 1, 2];
const STANDBY = 3;
const AWS = [
  "AWS_ACCESS_KEY_ID=a",
  "AWS_SECRET_ACCESS_KEY=b",
  "AWS_REGION=r",
  "AWS_EC2_METADATA_DISABLED=true",
];

/** Starts a frontend, and members that listen on their names. They have the resolv.conf of a pod, with a dead first server. */
async function startByName(cluster: Deployment) {
  const { network } = cluster;
  (await network.serveNames()).fail("silent");
  const dns = await network.serveNames(`search svc.cluster.local ${network.domain}\noptions ndots:5`);
  const at = (n: number): string => `m${n}:${cluster.basePort}`;
  const launch = (n: number) => cluster.launch(n, { peers: ALL, flags: ["--listen", at(n)] });
  for (const n of ALL) launch(n);
  await cluster.leader(ALL);
  await cluster.startFrontend("--servers", ALL.map(at).join());
  return { network, dns, at, launch, firewall: new Firewall(network) };
}

function patient(...words: readonly string[]): readonly string[] {
  return [EXECUTABLE, ...words, "--timeout", "20s"];
}

/** Repeats a command until its output matches. */
function prints(cluster: Deployment, pattern: RegExp, ...command: readonly string[]): Promise<string> {
  return waitFor(`${command.join(" ")} prints ${pattern}`, async () => {
    const { stdout, stderr } = await cluster.run(...command);
    if (!pattern.test(stdout + stderr)) throw new Error(stdout + stderr);
    return stdout + stderr;
  });
}

needs("network namespaces and nft", whyUnavailable() === null && Bun.which("nft") !== null).describe(
  "by name",
  () => {
    longTest(
      "N1, N2, N3: a frontend, agents and a watch outlast silent DNS, forgotten connections and swapped IPs",
      async () => {
        await using cluster = await Deployment.create({ namespaces: 4, settings: PATIENT });
        const { network, dns, at, launch, firewall } = await startByName(cluster);
        using s3 = await S3StandIn.start(undefined, dns.ip);
        network.records.set(`s3.${network.domain}`, [dns.ip]);
        const members = ALL.map(at).join();
        const bucket = ["s3://bucket/a", "--s3-endpoint", s3.url.replace(dns.ip, "s3")];
        await cluster.start(STANDBY, { peers: [STANDBY] });
        cluster.spawn("agent", ["env", ...AWS, EXECUTABLE, "backup", "run", ...bucket, "--address", members]);
        cluster.spawn(
          "follow",
          patient("follow", "run", members, "--address", at(STANDBY), "--temp-dir", "."),
        );
        const watch = cluster.spawn("watch", patient("watch", "k", "--from", "1", "--address", members));
        const reachesAll = async (value: string): Promise<void> => {
          await waitFor(`${value}: the put`, () => cluster.put("k", value).then(() => true));
          const { commitIndex } = await cluster.leader(ALL);
          await waitFor(`${value}: the archive`, async () => {
            const { lastApplied, archives } = await cluster.status(0);
            return lastApplied >= commitIndex && archives[0]?.lagMs === 0;
          });
          await waitFor(`${value}: the standby`, async () => (await cluster.getOn(STANDBY, "k")) === value);
          await waitFor(`${value}: the watch`, () => watch.output().includes(value));
        };
        await reachesAll("first");

        dns.fail("silent");
        await network.runOn(CLIENT_MACHINE, "ss", "-tn", "--kill");
        await reachesAll("without DNS");
        expect(await firewall.forget([CLIENT_MACHINE])).toBeGreaterThan(0);
        await reachesAll("forgotten");

        dns.heal();
        dns.freeze();
        await cluster.kill(ALL);
        await network.move(new Map(ALL.map((n) => [n, network.addressOf((n + 1) % ALL.length)])));
        const moved = ALL.map(launch);
        await waitFor("all wait for their names", () =>
          moved.every((each) => each.output().includes("waiting until DNS")),
        );
        dns.heal();
        await reachesAll("swapped");
      },
    );

    longTest(
      "N3: check, the events and commands name the cause, and check passes when it has ended",
      async () => {
        await using cluster = await Deployment.create({ namespaces: 3, settings: PATIENT });
        const { network, at, launch, firewall } = await startByName(cluster);
        await cluster.hasCaughtUp(2, ALL.length);
        await cluster.stop([2]);
        await prints(cluster, /Server 2 does not respond .* the port is closed/, "check");

        network.records.set(network.nameOf(2), [network.addressOf(1)]);
        const stale = await prints(cluster, /Server 2 .* server 1 of this cluster answers/, "check");
        expect(stale).not.toContain("stop that process");
        await prints(cluster, /to=2 .* cause=wrongMember/, "events");

        network.records.delete(network.nameOf(2));
        await prints(cluster, /DNS lookup/, "get", "k", "--timeout", "1s", "--address", at(2));

        network.records.set(network.nameOf(2), [network.addressOf(2)]);
        await firewall.block([1], 2);
        launch(2);
        await prints(cluster, /Server 2 cannot connect to server 1 .* firewalls/, "check");
        await firewall.unblock();
        await prints(cluster, /Nothing needs attention/, "check");
      },
    );
  },
);
