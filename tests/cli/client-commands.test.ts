import { expect, test } from "bun:test";
import { encodeWtf8 } from "../../src/base/text.ts";
import type { ClusterStatus } from "../../src/net/wire/wire.ts";
import { etcdError } from "../../src/net/wire/etcd-errors.ts";
import { createUnaryMethod } from "../../src/net/grpc/server/unary-method.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { unexpected } from "../harness/handlers.ts";
import { members, vitals } from "../health/fake-members.ts";
import { longTest } from "../long-test.ts";
import { failureLine, runCommand } from "./command-answer.ts";
import { fakeFrontend, freePort, type ReceivedPut } from "./fake-frontend.ts";
import { serverStatus } from "./fake-server.ts";
import { raftkv } from "./raftkv-process.ts";

/** Server 0 does not know yet that server 1 was elected. */
const MEMBERS: ClusterStatus["members"] = [
  {
    id: 0,
    address: "127.0.0.1:9001",
    name: "a\u001bz",
    etcdId: "1",
    voter: true,
    reachable: true,
    supervised: true,
    server: serverStatus({ id: 0, term: 2, diskFull: true }),
  },
  {
    id: 1,
    address: "127.0.0.1:9002",
    name: "twin",
    etcdId: "8e9e05c52164694d",
    voter: true,
    reachable: true,
    supervised: true,
    server: serverStatus({ id: 1, term: 3, snapshotIndex: 5 }),
  },
  {
    id: 2,
    address: "127.0.0.1:9003",
    voter: true,
    reachable: false,
    supervised: true,
    name: "",
    etcdId: "",
    server: null,
  },
  {
    id: 3,
    address: "127.0.0.1:9004",
    name: "twin",
    etcdId: "1234567890123456",
    voter: false,
    reachable: true,
    supervised: true,
    server: serverStatus({ id: 3, role: "follower", term: 3, leaderId: 1, abstains: true }),
  },
];

const CLUSTER: ClusterStatus = {
  clusterId: "c1",
  version: "dev",
  error: "",
  code: "OK",
  events: [],
  members: MEMBERS,
};

/** Runs a command that must succeed, with the address of the frontend. Returns its output. */
async function succeed({ address }: { readonly address: string }, ...args: readonly string[]) {
  const end = args.includes("--") ? args.indexOf("--") : args.length;
  const { exitCode, output } = await runCommand(args.toSpliced(end, 0, "--address", address));
  expect([args, exitCode, output.stderr]).toEqual([args, 0, null]);
  return output;
}

test("put sends exactly the key and the value, also if they start with a dash", async () => {
  const puts: ReceivedPut[] = [];
  await using frontend = await fakeFrontend({}, (each) => {
    puts.push(...each);
  });
  expect(await succeed(frontend, "put", "greeting", "hello wörld")).toEqual({
    stdout: "OK",
    stderr: null,
    json: { ok: true, key: "greeting", revision: 7 },
  });
  await succeed(frontend, "put", "--", "-k", "--help");
  await succeed(frontend, "put", "empty", "");
  expect(puts.map(({ key, value }) => [key, Buffer.from(value ?? "", "latin1").toString()])).toEqual([
    ["greeting", "hello wörld"],
    ["-k", "--help"],
    ["empty", ""],
  ]);
});

longTest(
  "status shows the leader of the highest term, and which servers are unreachable, full or catching up",
  async () => {
    await using frontend = await fakeFrontend({ Status: async () => CLUSTER });
    const { stdout } = await raftkv(["status", "--address", frontend.address]);
    expect(stdout).toBe(`cluster c1, leader 1, cluster version 1

ID  ADDRESS         ROLE                              TERM  COMMIT  APPLIED  SNAPSHOT  KEYS   PID  NAME      ETCD ID
 0  127.0.0.1:9001  leader, disk full                    2       5        5         -     3  4000  a\\u001bz  1
 1  127.0.0.1:9002  leader *                             3       5        5         5     3  4000  twin      8e9e05c52164694d
 2  127.0.0.1:9003  unreachable                          -       -        -         -     -     -  -         -
 3  127.0.0.1:9004  follower, non-voter, catching up     3       5        5         -     3  4000  twin      1234567890123456

error: Server 0 (a\\u001bz) has a full disk, and saves no writes. It continues when you free disk space. If the data does not fit, enlarge its disk, or delete keys and compact. "raftkv du --address ${frontend.address}" shows which keys take the space. "raftkv compact --address ${frontend.address}" frees that of deleted keys, and discards the history.
warning: Server 2 does not respond at 127.0.0.1:9003. If its process has ended, run "raftkv start-server 2 --address ${frontend.address}". If its files are lost, run "raftkv replace 2 --address ${frontend.address}". It gets the data from the others, and the cluster loses nothing.
warning: Server 0 (a\\u001bz) has no contact with the leader. If that lasts, check the network between them.
warning: Server 3 (twin) is catching up, and does not vote until then.
`);
    expect((await succeed(frontend, "status")).json).toMatchObject({
      clusterId: "c1",
      clusterVersion: 1,
      leaderId: 1,
      members: [
        { id: 0, reachable: true, server: { role: "leader", term: 2, diskFull: true } },
        { id: 1, server: { role: "leader", snapshotIndex: 5 } },
        { id: 2, reachable: false, server: null },
        { id: 3, voter: false, server: { abstains: true } },
      ],
    });
  },
);

test("check exits with 1 if something needs attention, or a member must keep running", async () => {
  const quiet = { ...CLUSTER, members: members(vitals({}), vitals({}), vitals({})) };
  let status = quiet;
  await using frontend = await fakeFrontend({ Status: async () => status });
  const check = async (...flags: readonly string[]) => {
    const { exitCode, output } = await runCommand(["check", "--address", frontend.address, ...flags]);
    return { exitCode, json: output.json };
  };
  expect(await check()).toMatchObject({ exitCode: 0, json: { ok: true, problems: [] } });
  status = { ...quiet, members: members(vitals({ slowSyncMs: 1200 }), {}, null) };
  const problems = [{ kind: "unreachable" }, { kind: "diskSlow" }];
  expect(await check()).toMatchObject({ exitCode: 1, json: { ok: false, problems } });
  expect(await check("--stop", "1")).toMatchObject({ exitCode: 1, json: { ok: false, id: 1 } });
  expect(await check("--stop", "2")).toMatchObject({ exitCode: 0, json: { ok: true, id: 2 } });
});

longTest("check ends after --timeout if the comparison does not", async () => {
  await using frontend = await fakeFrontend({
    Status: async () => ({ ...CLUSTER, members: members(vitals({})) }),
    CompareMembers: () => new Promise(() => {}),
  });
  const { output } = await runCommand(["check", "--address", frontend.address, "--timeout", "1"]);
  expect(output.json).toMatchObject({ ok: false, problems: [{ kind: "notCompared" }] });
});

longTest("member list shows which servers vote", async () => {
  await using frontend = await fakeFrontend({ Status: async () => CLUSTER });
  const { stdout } = await raftkv(["member", "list", "--address", frontend.address]);
  expect(stdout).toBe(`ID  ADDRESS         VOTER  STATE        NAME      ETCD ID
 0  127.0.0.1:9001  yes    running      a\\u001bz  1
 1  127.0.0.1:9002  yes    leader       twin      8e9e05c52164694d
 2  127.0.0.1:9003  yes    unreachable  -         -
 3  127.0.0.1:9004  no     running      twin      1234567890123456
`);
});

longTest("member add, promote and remove send the server's id and options", async () => {
  const requests: unknown[] = [];
  const keep = async (request: unknown) => {
    requests.push(request);
    return {};
  };
  await using frontend = await fakeFrontend({
    Status: async () => CLUSTER,
    AddMember: keep,
    PromoteMember: keep,
    RemoveMember: keep,
  });
  expect((await succeed(frontend, "member", "add", "3")).stdout).toBe(
    "server 3 is a member now (twin at 127.0.0.1:9004, etcd id 1234567890123456)",
  );
  const nonVoter = await succeed(frontend, "member", "add", "4", "--at", "db-5:9001", "--non-voter");
  expect(nonVoter.json).toEqual({ ok: true, id: 4, voter: false });
  expect((await succeed(frontend, "member", "promote", "4")).stdout).toBe("server 4 has a vote now");
  expect((await succeed(frontend, "member", "remove", "0")).stdout).toBe(
    "server 0 is no longer a member (a\\u001bz at 127.0.0.1:9001, etcd id 1)",
  );
  await succeed(frontend, "member", "remove", "1234567890123456");
  await succeed(frontend, "member", "remove", "8E9E05C52164694D");
  expect(await failureLine(["member", "remove", "1", "--address", frontend.address])).toMatch(
    /^1 can mean server 0 .* or server 1 /,
  );
  await succeed(frontend, "member", "remove", "127.0.0.1:9002");
  expect(await failureLine(["member", "remove", "twin", "--address", frontend.address])).toStartWith(
    '"twin" names several members: use one of the servers 1 (twin at',
  );
  expect(requests).toEqual([
    { id: 3, address: "", nonVoter: false },
    { id: 4, address: "db-5:9001", nonVoter: true },
    { arg: 4 },
    { arg: 0 },
    { arg: 3 },
    { arg: 1 },
    { arg: 1 },
  ]);
});

test("replace prints where the old files are", async () => {
  await using frontend = await fakeFrontend({
    Status: async () => ({ members: MEMBERS }),
    ReplaceServer: async ({ arg }) => ({
      value: encodeWtf8(arg === 1 ? "/state/server_1.replaced-now" : ""),
    }),
  });
  const withFiles = await succeed(frontend, "replace", "1");
  expect(withFiles.stdout).toEndWith("its old files are in /state/server_1.replaced-now");
  expect((await succeed(frontend, "replace", "0")).json).toEqual({ ok: true, id: 0, oldFiles: null });
});

test("transfer-leadership prints the new leader, and fails if that is another server than asked for", async () => {
  const targets: (number | undefined)[] = [];
  await using frontend = await fakeFrontend({
    Status: async () => ({ code: "UNAVAILABLE", error: "a change does not depend on it" }),
    async TransferLeadership({ to }) {
      targets.push(to);
      return { value: Buffer.from(to === undefined ? "2" : "0") };
    },
  });
  expect((await succeed(frontend, "transfer-leadership")).stdout).toBe("server 2 is the leader now");
  expect((await succeed(frontend, "transfer-leadership", "--to", "0")).json).toEqual({
    ok: true,
    leaderId: 0,
  });
  expect(targets).toEqual([undefined, 0]);
  expect(await failureLine(["transfer-leadership", "--to", "1", "--address", frontend.address])).toBe(
    "server 0 became the leader, not server 1: try again",
  );
});

test("start-server calls its outcome unknown if the frontend has given up waiting", async () => {
  await using frontend = await fakeFrontend({
    Status: async () => ({ members: MEMBERS }),
    StartServer: async () => ({ error: "server 1 does not answer yet", code: "UNAVAILABLE" }),
  });
  expect(await runCommand(["start-server", "1", "--address", frontend.address])).toMatchObject({
    exitCode: 4,
    output: { json: { error: { code: "unknownOutcome" } } },
  });
});

test.each([
  ["leaves the alarm of a member whose data differs", [{ id: 0, address: "", voter: true }], 0],
  ["ends the same alarm if no member differs", [], 1],
])("alarm disarm --corrupt %s", async (_, diverged, expectedDisarms) => {
  const [deactivate, corrupt] = [2, 2];
  const alarmOfMember0 = encodeMessage([
    [
      2,
      encodeMessage([
        [1, 1],
        [2, corrupt],
      ]),
    ],
  ]);
  let disarms = 0;
  const alarm = createUnaryMethod((request, call) => {
    call.reply(disarms === 0 ? alarmOfMember0 : Buffer.alloc(0));
    if (request[1] === deactivate) disarms += 1;
  });
  const listed = Array.from(MEMBERS, (each) => ({
    ...each,
    server: each.server && { ...each.server, diverged },
  }));
  await using frontend = await fakeFrontend({ Status: async () => ({ members: listed }) }, unexpected, [
    ["/etcdserverpb.Maintenance/Alarm", alarm],
  ]);
  const { exitCode } = await runCommand(["alarm", "disarm", "--corrupt", "--address", frontend.address]);
  expect({ disarms, exitCode }).toEqual({ disarms: expectedDisarms, exitCode: 1 - expectedDisarms });
});

test("an error of the frontend is printed in its own words, with its code in JSON", async () => {
  const error = "server 7 is not in the cluster";
  await using frontend = await fakeFrontend(
    {
      Status: async () => ({ members: MEMBERS }),
      StartServer: async () => ({ error, code: "FAILED_PRECONDITION" }),
    },
    () => Promise.reject(etcdError("request timed out")),
  );
  const at = ["--address", frontend.address];
  expect(await runCommand(["start-server", "7", ...at])).toMatchObject({
    exitCode: 6,
    output: {
      stdout: null,
      stderr: `raftkv: ${error}`,
      json: { error: { code: "failedPrecondition", message: error } },
    },
  });
  expect((await runCommand(["put", "k", "v", ...at])).output.json).toMatchObject({
    error: { code: "unknownOutcome" },
  });
});

longTest("a missing frontend, a timeout and a lost connection are different errors", async () => {
  const unused = `127.0.0.1:${await freePort()}`;
  expect(await failureLine(["get", "k", "--address", unused])).toBe(
    `no frontend answers at ${unused}: check --address and that the member or frontend there runs, or start a local cluster with "raftkv --start 3"`,
  );
  await using silent = await fakeFrontend({}, () => new Promise(() => {}));
  expect(await failureLine(["put", "k", "v", "--timeout", "0.3", "--address", silent.address])).toBe(
    `no answer from ${silent.address} within 0.3 s: a change may still take effect`,
  );
  const gone = await fakeFrontend({}, () => {
    void gone[Symbol.asyncDispose]();
    return new Promise(() => {});
  });
  expect(await failureLine(["put", "k", "v", "--address", gone.address])).toContain(
    "broke before the answer came",
  );
});
