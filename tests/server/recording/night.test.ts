/** Real members, each with its own network address and a small disk. */
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { CAN_MOUNT, SmallDisk } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { CLIENT_MACHINE } from "../../harness/layout.ts";
import { linearizableGet, putAtLeader } from "../../harness/member-calls.ts";
import { PATIENT } from "../../harness/settings.ts";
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
  await using cluster = await Deployment.create({ settings: PATIENT, namespaces: IDS.length });
  const { network } = cluster;
  const disks: SmallDisk[] = [];
  cluster.defer(() => disks.forEach((disk) => disk.unmount()));
  for (const id of IDS) disks.push(await SmallDisk.create(cluster.dataDirectory(id), 64));

  const run = async (...args: string[]) => {
    const { code, stdout, stderr } = await cluster.run(...args, "--address", cluster.address(0));
    expect(code, stderr).toBe(0);
    return stdout;
  };
  /** Reads the file, so that no member can tell that somebody looks. */
  const recorded = (id: number, kind: string) =>
    waitFor(`member ${id} has saved ${kind}`, async () =>
      (await Bun.file(`${cluster.dataDirectory(id)}/server_${id}/events.jsonl`).text()).includes(`"${kind}"`),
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
  const first = await putAtLeader(cluster, IDS, "key", "evening");
  for (const id of IDS) await recorded(id, "elected");
  await Bun.sleep(500);
  const eveningMs = Date.now() - 250;

  await step({ kind: "crashed", member: first }, () => cluster.kill([first]));
  await election("crashed", first);
  await step(
    { kind: "started", member: first },
    () => cluster.launch(first) && linearizableGet(cluster, first, "key"),
  );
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
  await linearizableGet(cluster, second, "key");

  const { id: third } = await cluster.leader(IDS);
  await step({ kind: "diskFull", member: third }, () =>
    waitFor("the leader gives way", async () => {
      disks[third]?.fill();
      return (await putAtLeader(cluster, IDS, "key", "x".repeat(500_000))) !== third;
    }),
  );
  await election("diskFull", third);
  // Longer than a disk needs to count as free again.
  await Bun.sleep(7000);
  await step({ kind: "diskHasSpace", member: third }, async () => {
    await disks[third]?.free();
    await recorded(third, "diskHasSpace");
  });

  const author = { address: network.addressOf(CLIENT_MACHINE) };
  await step({ cause: "addUser", author }, () => run("user", "add", "eve", "--without-password"));
  await step({ cause: "deleteUser", author }, () => run("user", "delete", "eve"));

  const morningMs = Date.now();
  await cluster.kill(IDS);
  for (const id of IDS) cluster.launch(id);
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
