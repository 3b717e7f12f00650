/** Real members, each with its own network address and a small disk. */
import { expect } from "bun:test";
import { raftkv } from "../../cli/raftkv-process.ts";
import { ManualCluster } from "../../harness/manual-cluster.ts";
import { NetworkNamespaces, whyUnavailable } from "../../harness/network-namespaces.ts";
import { CAN_MOUNT, SmallDisk } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

const IDS = [0, 1, 2];
const TOLERANCE_MS = 2000;
/** A busy machine adds other kinds, such as slowDisk. */
const KINDS = new Set([
  "crashed",
  "started",
  "elected",
  "unreachable",
  "diskFull",
  "diskHasSpace",
  "userChanged",
]);

const without = (id: number) => IDS.filter((each) => each !== id);

async function night(): Promise<void> {
  await using cleanup = new AsyncDisposableStack();
  const network = cleanup.adopt(await NetworkNamespaces.create(IDS), (each) => each.close());
  const cluster = await ManualCluster.create((id) => ({
    address: `${network.addressOf(id)}:9001`,
    prefix: network.prefixOf(id),
  }));
  cleanup.defer(() => cluster.close());
  const disks: SmallDisk[] = [];
  for (const id of IDS)
    disks.push(
      cleanup.adopt(await SmallDisk.create(cluster.stateDirectory(id), 64), (disk) => disk.unmount()),
    );
  const killAll = async () => void (await Promise.all(IDS.map((id) => cluster.kill(id))));
  cleanup.defer(killAll);

  const run = async (...args: string[]) => {
    const { exitCode, stdout, stderr } = await raftkv([...args, "--address", cluster.addressOf(0)]);
    expect(exitCode, stderr).toBe(0);
    return stdout;
  };
  /** Reads the file, so that no member can tell that somebody looks. */
  const recorded = (id: number, kind: string) =>
    waitFor(`member ${id} has saved ${kind}`, async () =>
      (await Bun.file(`${cluster.stateDirectory(id)}/server_${id}/events.jsonl`).text()).includes(
        `"${kind}"`,
      ),
    );
  const expected: { event: object; fromMs: number; toMs: number }[] = [];
  const step = async (event: object, act: () => unknown) => {
    const fromMs = Date.now();
    await act();
    expected.push({ event, fromMs, toMs: Date.now() });
  };
  const election = (cause: string, formerLeader: number) =>
    step({ kind: "elected", cause, formerLeader }, () => cluster.leader(without(formerLeader)));

  await cluster.bootstrap(IDS);
  const first = await cluster.put(IDS, "key", "evening");
  for (const id of IDS) await recorded(id, "elected");
  await Bun.sleep(500);
  const eveningMs = Date.now() - 250;

  await step({ kind: "crashed", member: first }, () => cluster.kill(first));
  await election("crashed", first);
  await step({ kind: "started", member: first }, () => cluster.start(first) && cluster.get(first, "key"));
  // A partition has the time of the last heartbeat.
  await Bun.sleep(1000);

  const { id: second } = await cluster.leader(IDS);
  await step({ kind: "unreachable", cause: "partition", member: second }, () => {
    for (const other of without(second)) network.cut(second, other);
  });
  await election("partition", second);
  await recorded(second, "noLeader");
  await Bun.sleep(3000);
  network.heal();
  await cluster.get(second, "key");

  const { id: third } = await cluster.leader(IDS);
  await step({ kind: "diskFull", member: third }, () =>
    waitFor("the leader gives way", async () => {
      disks[third]?.fill();
      return (await cluster.put(IDS, "key", "x".repeat(500_000))) !== third;
    }),
  );
  await election("diskFull", third);
  // Longer than a disk needs to count as free again.
  await Bun.sleep(7000);
  await step({ kind: "diskHasSpace", member: third }, async () => {
    await disks[third]?.free();
    await recorded(third, "diskHasSpace");
  });

  const author = { address: network.addressOf(253) };
  await step({ cause: "addUser", author }, () => run("user", "add", "eve", "--without-password"));
  await step({ cause: "deleteUser", author }, () => run("user", "delete", "eve"));

  const morningMs = Date.now();
  await killAll();
  for (const id of IDS) cluster.start(id);
  await cluster.leader(IDS);

  const { events }: { events: { kind: string; timeMs: number }[] } = JSON.parse(
    await run("events", "--json"),
  );
  const found = events.filter(
    ({ kind, timeMs }) => KINDS.has(kind) && timeMs >= eveningMs && timeMs < morningMs,
  );
  expect(found).toMatchObject(expected.map(({ event }) => event));
  for (const [at, { fromMs, toMs }] of expected.entries())
    expect(found[at]?.timeMs).toBeWithin(fromMs - TOLERANCE_MS, toMs + TOLERANCE_MS);
}

needs("mounts and network namespaces", CAN_MOUNT && whyUnavailable() === null).describe(
  "raftkv events",
  () => {
    longTest("has each incident of a night once, in order, with its cause and time", night, 300_000);
  },
);
