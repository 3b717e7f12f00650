/** Servers on several machines: each is started with flags and listens on an address of its own. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { rm } from "node:fs/promises";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { linearizableGet, putAtLeader } from "../../harness/member-calls.ts";
import { PATIENT } from "../../harness/settings.ts";

const IDS = [0, 1, 2];

let cluster: Deployment;

beforeAll(async () => {
  cluster = await Deployment.create({ settings: PATIENT, ownAddresses: true });
  await cluster.bootstrap(IDS);
});

afterAll(() => cluster.close());

test("P9: a server that has lost its disk comes back only with --rejoin", async () => {
  const { id: leader, clusterId } = await cluster.leader(IDS);
  await putAtLeader(cluster, IDS, "k", "1");
  const lost = (leader + 1) % IDS.length;
  await cluster.kill([lost]);
  await rm(cluster.dataDirectory(lost), { recursive: true });

  const peers = ["--peers", cluster.peers(IDS)];
  for (const flags of [[], ["--bootstrap", ...peers], ["--join", cluster.address(leader)]]) {
    const { code, output } = await cluster.launch(lost, { flags }).ended;
    expect([flags, code, output]).toEqual([flags, 1, expect.stringContaining(`server ${lost}`)]);
  }
  cluster.launch(lost, { flags: ["--rejoin", "--cluster-id", clusterId, ...peers] });
  await waitFor("the server votes again", async () => !(await cluster.status(lost)).abstains);
  expect(await linearizableGet(cluster, lost, "k")).toBe("1");
  const secrets = await Promise.all(IDS.map((id) => Bun.file(`${cluster.dataDirectory(id)}/secret`).text()));
  expect(new Set(secrets).size).toBe(1);
});

/** Repeats a call to the leader until the voters are `expected`, because an election may interrupt it. */
async function changeVoters(expected: readonly number[], call: (leader: number) => Promise<unknown>) {
  await waitFor(`the voters are servers ${expected.join(", ")}`, async () => {
    const { id, members } = await cluster.leader([...IDS, 3]);
    const voters = members.filter(({ voter }) => voter).map((member) => member.id);
    if (Bun.deepEquals(voters, expected)) return true;
    await call(id);
    return false;
  });
}

test("M4, M5: a server joins, the leader is removed, and the rest serves on", async () => {
  cluster.launch(3, { flags: ["--join", `${cluster.address(1)},${cluster.address(2)}`] });
  await waitFor("server 3 responds", () => cluster.status(3));
  const member = { id: 3, address: cluster.address(3) };
  await changeVoters([...IDS, 3], (leader) => cluster.server(leader).call("AddMember", member, 60_000));
  expect(await linearizableGet(cluster, 3, "k")).toBe("1");

  const { id: removed } = await cluster.leader([...IDS, 3]);
  const rest = [...IDS, 3].filter((id) => id !== removed);
  await changeVoters(rest, (leader) => cluster.server(leader).call("RemoveMember", { arg: removed }, 60_000));
  await putAtLeader(cluster, rest, "k", "2");
  for (const id of rest) expect(await linearizableGet(cluster, id, "k")).toBe("2");
});
