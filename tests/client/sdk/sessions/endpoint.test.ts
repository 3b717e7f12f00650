import { expect, test } from "bun:test";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { Endpoint } from "../../../../src/client/core/endpoint.ts";
import { toAttemptFailure } from "../../../../src/client/core/failure.ts";
import { RPCS } from "../../../../src/client/core/rpcs.ts";
import { DENIED, ScriptedServers, statusOf, WITHOUT_LEADER } from "./scripted-servers.ts";

const FOREVER = { deadline: Infinity };

async function opened(servers: ScriptedServers): Promise<Endpoint> {
  const endpoint = new Endpoint(servers.settings, "a", 1000);
  await servers.resultOf(endpoint.open(new AbortController().signal));
  return endpoint;
}

test("a server that stops answering is probed once, and abandoned", async () => {
  using servers = new ScriptedServers();
  const endpoint = await opened(servers);
  await servers.pass(700);
  servers.a.hang();
  const attempt = endpoint.send(RPCS.range, {}, FOREVER);
  expect(await servers.outcomeOf(attempt, 1700)).toBe("pending");
  expect(await servers.outcomeOf(attempt, 200)).toMatchObject({ error: { code: STATUS.cancelled } });
  expect([servers.callsOf("MemberList").length, endpoint.isUsable, servers.a.connections]).toEqual([
    1,
    false,
    0,
  ]);
});

test.each([
  [null, true, 2],
  [DENIED, true, 2],
  [WITHOUT_LEADER, false, 1],
])(
  "a quiet watch is probed after two seconds, and an idle connection never: %j",
  async (refusal, isUsable, probes) => {
    using servers = new ScriptedServers();
    const endpoint = await opened(servers);
    await servers.pass(3000);
    expect(servers.calls).toEqual(["a WhoAmI"]);
    if (refusal !== null) servers.a.refuse("MemberList", refusal);
    endpoint.openStream(RPCS.watch);
    await servers.pass(4000);
    expect([endpoint.isUsable, servers.callsOf("MemberList").length, servers.a.connections]).toEqual([
      isUsable,
      probes,
      Number(isUsable),
    ]);
  },
);

test.each(["answers", "events"])(
  "a slow call and a failed probe do not count while other %s arrive",
  async (kind) => {
    using servers = new ScriptedServers();
    const endpoint = await opened(servers);
    const stream = endpoint.openStream(RPCS.watch);
    servers.a.before = (method) => method !== "Put" && new Promise(() => {});
    void endpoint.send(RPCS.range, {}, FOREVER);
    await servers.pass(1100);
    setInterval(() => (kind === "events" ? stream.emit("data") : endpoint.send(RPCS.put, {}, FOREVER)), 200);
    await servers.pass(3000);
    expect([endpoint.isUsable, servers.callsOf("MemberList").length]).toEqual([true, 1]);
  },
);

test.each([
  ["a download", 0, 10_000, true],
  ["an upload that the server acknowledges", 1_000_000, 13, true],
  ["only the pings of a proxy", 0, 17, false],
])("a probe waits on a link that carries %s", async (_, requestBytes, arrivingBytes, isUsable) => {
  using servers = new ScriptedServers();
  const endpoint = await opened(servers);
  servers.a.hang();
  void endpoint.send(RPCS.put, Buffer.alloc(requestBytes) as never, FOREVER);
  const arriving = setInterval(() => (servers.a.sentBytes += arrivingBytes), 400);
  await servers.pass(20_000);
  expect(endpoint.isUsable).toBe(isUsable);
  clearInterval(arriving);
  await servers.pass(5500);
  expect([endpoint.isUsable, servers.a.connections, servers.timers.size]).toEqual([false, 0, 0]);
});

test.each([
  ["open", 6000],
  ["cancelled", 6000],
  ["answered", 2000],
])("with a large request that is %s, a silent server is left within %d ms", async (state, ms) => {
  using servers = new ScriptedServers();
  const endpoint = await opened(servers);
  if (state !== "answered") servers.a.hang();
  const deadline = state === "cancelled" ? performance.now() + 10 : Infinity;
  void endpoint.send(RPCS.put, Buffer.alloc(1_000_000) as never, { deadline });
  await servers.pass(20);
  servers.a.hang();
  void endpoint.send(RPCS.range, {}, FOREVER);
  await servers.pass(ms - 600);
  expect(endpoint.isUsable).toBe(true);
  await servers.pass(600);
  expect(endpoint.isUsable).toBe(false);
});

test("C2: a call that cannot be repeated outlasts its endpoint", async () => {
  using servers = new ScriptedServers();
  const endpoint = await opened(servers);
  const attempt = endpoint.send(RPCS.put, {}, FOREVER, { until: new AbortController().signal });
  void endpoint.send(RPCS.range, {}, FOREVER);
  endpoint.abandon();
  expect(endpoint.isUsable).toBe(false);
  expect(await servers.resultOf(attempt)).toHaveProperty("response");
  expect(servers.a.connections).toBe(0);
});

test.each([
  ["READY", "connected"],
  ["FAILED", "failed"],
  ["IDLE", "silent"],
  ["CONNECTING", "silent"],
] as const)("a channel that is %s is %s", async (state, outcome) => {
  using servers = new ScriptedServers();
  servers.a.state = state;
  expect(
    await servers.resultOf(
      new Endpoint(servers.settings, "a", 1000).connect({ deadline: performance.now() + 100 }),
    ),
  ).toBe(outcome);
  // It waits for a change of the state, and does not poll.
  expect(setTimeout).toHaveBeenCalledTimes(outcome === "silent" ? 1 : 0);
});

test.each([
  [STATUS.outOfRange, "revision 3 is compacted: use 5", "", true, "compacted none"],
  [STATUS.failedPrecondition, "", "", true, "failedPrecondition none"],
  [STATUS.failedPrecondition, "", "verdict", true, "failedPrecondition noneEver"],
  [STATUS.dataLoss, "", "", true, "dataLoss unknown"],
  [STATUS.resourceExhausted, "etcdserver: mvcc: database space exceeded", "", true, "noSpace none"],
  [STATUS.resourceExhausted, "etcdserver: mvcc: database space exceeded", "", false, "noSpace unknown"],
  [STATUS.resourceExhausted, "too large", "", true, "invalidArgument unknown"],
])(
  "C2: the status %d %p with the reason %p (of RaftKV: %p) is final, and means %s",
  (code, details, reason, isRaftKv, meaning) => {
    const { error, writeEffect, remedy } = toAttemptFailure(statusOf({ code, details, reason }), {
      address: "a",
      isRaftKv,
    });
    expect([`${error.code} ${writeEffect}`, remedy]).toEqual([meaning, null]);
  },
);
