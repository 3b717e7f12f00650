/** The ids of members in etcd's API, through the life of one cluster. */
import { expect } from "bun:test";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { failureLine, runCommand } from "../../cli/command-answer.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";

const FIRST = [0, 1, 2];
const FAST = ["--election-timeout=500", "--heartbeat-interval=50"];

let members: Deployment;
/** Decimal, by server id. */
let ids: string[];

async function post(n: number, path: string, request: object | string = {}) {
  const body = typeof request === "string" ? request : JSON.stringify(request);
  return JSON.parse(
    await (await fetch(`${members.clientUrl(n)}/v3/${path}`, { method: "POST", body })).text(),
  );
}

const ownId = async (n: number): Promise<string> => (await post(n, "maintenance/status")).header.member_id;
const alarm = (action: string, memberID?: string) =>
  post(0, "maintenance/alarm", { action, memberID, alarm: "NOSPACE" });
const hex = (id: string = ""): string => BigInt(id).toString(16);

async function listedAt(n: number): Promise<string[]> {
  return (await post(n, "cluster/member/list")).members.map(({ ID }: { ID: string }) => ID);
}

beforeLongTests(async () => {
  members = await Deployment.create({ style: "etcd" });
  await members.bootstrap(FIRST, { flags: FAST });
  ids = await Promise.all(FIRST.map(ownId));
});

afterLongTests(() => members.close());

longTest("B1: all members, their headers and their metrics have the same long ids", async () => {
  for (const n of FIRST) {
    expect(hex(ids[n])).toHaveLength(16);
    expect(await listedAt(n)).toEqual(ids);
    const metrics = await (await fetch(`${members.clientUrl(n)}/metrics`)).text();
    expect(metrics).toContain(`etcd_server_id{server_id="${hex(ids[n])}"} 1`);
  }
  // A JSON number is not rounded either.
  await waitFor("m2 leads", async () => {
    await post(0, "maintenance/transfer-leadership", `{"targetID":${ids[2]}}`);
    return (await post(2, "maintenance/status")).leader === ids[2];
  });
});

longTest("B1: neither a server id nor an id that is off by one names a member", async () => {
  for (const ID of ["1", "2", String(BigInt(ids[1] ?? 0) ^ 1n)]) {
    for (const change of ["remove", "promote", "update"]) {
      const { message } = await post(0, `cluster/member/${change}`, { ID, peerURLs: [members.peerUrl(4)] });
      expect(message).toBe("etcdserver: member not found");
    }
    const { message } = await post(0, "maintenance/transfer-leadership", { targetID: ID });
    expect(message).toBe("etcdserver: bad leader transferee");
  }
});

longTest("an alarm is listed with the long id, and ends with either id", async () => {
  for (const [raised, ended] of [
    ["2", ids[1]],
    [ids[1], "2"],
  ]) {
    await alarm("ACTIVATE", raised);
    expect((await alarm("GET")).alarms).toEqual([{ memberID: ids[1], alarm: "NOSPACE" }]);
    await alarm("DEACTIVATE", ended);
    expect((await alarm("GET")).alarms).toBeUndefined();
  }
});

longTest(
  "B1: a member that rejoins has its id again, and one that is added has the id that it was given",
  async () => {
    await members.kill([1]);
    await rm(members.dataDirectory(1), { recursive: true });
    await members.start(1, { peers: FIRST, flags: [...FAST, "--auto-rejoin"] });
    expect(await ownId(1)).toBe(ids[1] ?? "");

    const { member } = await waitFor("a member is added", async () => {
      const answer = await post(0, "cluster/member/add", { peerURLs: [members.peerUrl(3)], isLearner: true });
      return answer.member !== undefined && answer;
    });
    await members.start(3, { peers: [...FIRST, 3], flags: [...FAST, "--initial-cluster-state=existing"] });
    ids.push(member.ID);
    expect([await ownId(3), await listedAt(3), new Set(ids).size]).toEqual([member.ID, ids, 4]);
  },
);

longTest("commands take names and the ids of etcdctl, and say which member they changed", async () => {
  const at = ["--address", members.clientAddress(0)];
  const run = async (...args: string[]) => (await runCommand([...args, ...at])).output;
  const described = (n: number): string => `(m${n} at ${members.address(n)}, etcd id ${hex(ids[n])})`;
  await waitFor("m3 has its name", async () => String((await run("member", "list")).stdout).includes("m3"));
  expect((await run("member", "list")).stdout).toMatch(new RegExp(`^ 1 .* m1 +${hex(ids[1])}$`, "m"));
  // A transfer fails if the new leader is too busy to win its election in time.
  const [next, printed] = await waitFor("a transfer succeeds", async () => {
    const to = (await post(0, "maintenance/status", {})).leader === ids[0] ? 1 : 0;
    const { stdout, stderr } = await run("transfer-leadership", "--to", `m${to}`);
    if (stdout === null) throw new Error(String(stderr));
    return [to, stdout] as const;
  });
  expect(printed).toBe(`server ${next} is the leader now ${described(next)}`);
  expect(await failureLine(["member", "remove", "m9", ...at])).toStartWith(
    `no member has the name or id "m9": use one of the servers 0 ${described(0)}, 1 `,
  );
  await members.kill([3]);
  expect(await run("member", "remove", hex(ids[3]))).toMatchObject({
    stdout: `server 3 is no longer a member ${described(3)}`,
    json: { ok: true, id: 3, name: "m3", etcdId: hex(ids[3]) },
  });
  expect((await run("member", "remove", "2")).stdout).toBe(`server 2 is no longer a member ${described(2)}`);
  expect(await listedAt(0)).toEqual(ids.slice(0, 2));
});

longTest(
  "B1: the survivor of --force-new-cluster keeps its id, and a restored cluster has other ones",
  async () => {
    await members.kill(FIRST);
    await runCommand([
      "snapshot",
      "save",
      join(members.directory, "backup"),
      "--data-dir",
      members.dataDirectory(0),
    ]);
    await Promise.all([
      members.start(0, { peers: FIRST, flags: [...FAST, "--force-new-cluster"] }),
      members.start(4, { flags: [...FAST, "--restore=backup"] }),
    ]);
    expect(await listedAt(0)).toEqual(ids.slice(0, 1));
    const restored = await ownId(4);
    expect([hex(restored).length, ids.includes(restored)]).toEqual([16, false]);
    expect((await post(0, "cluster/member/remove", { ID: restored })).message).toBe(
      "etcdserver: member not found",
    );
  },
);
