/**
 * Real members, each with its own network address and a small disk. No other test runs beside this one: a member that gets no processor
 * time for an election timeout is one more incident.
 */
import { expect, test } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { SmallDisk } from "../../harness/small-disk.ts";
import { waitFor } from "../../harness/waiting.ts";
import { CLIENT_MACHINE } from "../../harness/layout.ts";
import { linearizableGet, putAtLeader } from "../../harness/member-calls.ts";

const IDS = [0, 1, 2];
const TOLERANCE_MS = 2000;
const SETTINGS = `
[Raft]
election_timeout_min_ms = 1500
election_timeout_max_ms = 2500
`;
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

interface Reply {
  events: { kind: string; timeMs: number }[];
  members: { error: string }[];
}

const without = (id: number) => IDS.filter((each) => each !== id);

async function night(): Promise<void> {
  await using cluster = await Deployment.create({ settings: SETTINGS, namespaces: IDS.length });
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
  const recorded = (id: number, kind: string, member = id) =>
    waitFor(`member ${id} has saved ${kind} of member ${member}`, async () => {
      const text = await Bun.file(`${cluster.dataDirectory(id)}/server_${id}/events.jsonl`).text();
      return text
        .split("\n")
        .some((line) => line.includes(`"${kind}"`) && line.includes(`"member":${member}`));
    });
  const expected: { event: object; fromMs: number; toMs: number }[] = [];
  const step = async (event: object, act: () => unknown, fromMs = Date.now()) => {
    await act();
    expected.push({ event, fromMs, toMs: Date.now() });
  };
  /** An election can end before the step that causes it. */
  const election = (cause: string, formerLeader: number) =>
    step(
      { kind: "elected", cause, formerLeader },
      () => cluster.leader(without(formerLeader)),
      expected.at(-1)?.fromMs,
    );

  await cluster.bootstrap(IDS);
  const first = await putAtLeader(cluster, IDS, "key", "evening");
  for (const id of IDS) await recorded(id, "elected", first);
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
  const { id: successor } = await cluster.leader(without(second));
  await recorded(successor, "unreachable", second);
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
  for (const id of IDS) await linearizableGet(cluster, id, "key");

  const { events } = await waitFor("every member hands in its journal", async () => {
    const reply: Reply = JSON.parse(await run("events", "--json"));
    return reply.members.every(({ error }) => error === "") && reply;
  });
  const found = events.filter(
    ({ kind, timeMs }) => KINDS.has(kind) && timeMs >= eveningMs && timeMs < morningMs,
  );
  expect(found).toMatchObject(expected.map(({ event }) => event));
  for (const [at, { fromMs, toMs }] of expected.entries())
    expect(found[at]?.timeMs).toBeWithin(fromMs - TOLERANCE_MS, toMs + TOLERANCE_MS);
}

test("raftkv events has each incident of a night once, in order, with its cause and time", night, 300_000);
