import { describe, expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { callTimeLimitFromNow } from "../../src/base/deadline.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import { MAX_IN_FLIGHT_CALLS, type RoutedCall } from "../../src/frontend/router.ts";
import type { ReplyFromFrontend } from "../../src/routing/calls/frontend-reply.ts";
import type { GetKey, KeyValue } from "../../src/net/wire/wire.ts";
import { freePorts } from "../harness/free-ports.ts";
import { waitFor } from "../harness/waiting.ts";
import { FakeCluster, never } from "./fake-store.ts";
import { BRIEF_MS, PATIENT_MS, Routing } from "./routing.ts";
import { encodeMessage } from "../../src/base/protobuf/message-writer.ts";
import { createUnaryMethod } from "../../src/net/grpc/server/unary-method.ts";

function routerTo(fakes: FakeCluster): Routing {
  return new Routing(fakes.cluster);
}

function putOf(fields: Partial<KeyValue> = {}): KeyValue {
  return {
    key: Buffer.from("k"),
    value: Buffer.from("v"),
    clientId: 1,
    requestId: 1,
    routerId: 0,
    routerCall: 0,
    routerPending: 0,
    found: false,
    error: "",
    code: "OK",
    ...fields,
  };
}

function getOf(fields: Partial<GetKey> = {}): GetKey {
  const noRetryIds = { routerId: 0, routerCall: 0, routerPending: 0 };
  return {
    key: Buffer.from("k"),
    clientId: 1,
    requestId: 1,
    consistency: "DEFAULT",
    ...noRetryIds,
    ...fields,
  };
}

/** Returns what a client that knows only the contract sees in a reply, and its code. */
function meaning({ wrongLeader, error, code }: ReplyFromFrontend) {
  return { wrongLeader, isError: (error ?? "") !== "", code };
}

const SERVED = { wrongLeader: false, isError: false, code: "OK" } as const;
const UNKNOWN = { wrongLeader: true, isError: true, code: "UNKNOWN_OUTCOME" } as const;
const UNAVAILABLE = { wrongLeader: true, isError: true, code: "UNAVAILABLE" } as const;

function namesOf(puts: readonly KeyValue[]): readonly string[] {
  return puts.map(({ routerId, routerCall }) => `${routerId}/${routerCall}`);
}

describe("calls to the leader", () => {
  test("Put and Get reach the leader", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(2).lead(1);
    fakes.store(2).onGet = async ({ consistency }) => ({ value: Buffer.from(consistency), found: true });
    const router = routerTo(fakes);
    expect(meaning(await router.put(putOf(), PATIENT_MS))).toEqual(SERVED);
    const { value, found, ...reply } = await router.get(getOf(), PATIENT_MS);
    expect([meaning(reply), value?.toString(), found]).toEqual([SERVED, "DEFAULT", true]);
    expect(fakes.stores.map(({ puts }) => puts.length)).toEqual([0, 0, 1]);
  });

  test("C4: a missing key reads as an empty value with found=false", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    const { value, found } = await routerTo(fakes).get(getOf(), PATIENT_MS);
    expect([value?.length, found]).toEqual([0, false]);
  });

  test("F7: a call finds the new leader when the known one has stepped down", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(0).lead(1);
    const router = routerTo(fakes);
    await router.put(putOf(), PATIENT_MS);
    fakes.store(0).role = "follower";
    fakes.store(1).lead(2);
    expect(meaning(await router.put(putOf(), PATIENT_MS))).toEqual(SERVED);
    expect(fakes.store(1).puts).toHaveLength(1);
  });

  test("F7: wrong leader hints do not delay a call", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(0).lead(1);
    for (const { id } of fakes.stores) {
      const hint = (id + 1) % 2;
      fakes.store(id).onPut = async () => ({ code: "NOT_LEADER", error: `ask ${hint}`, leaderId: hint });
    }
    const router = routerTo(fakes);
    const reply = router.put(putOf(), PATIENT_MS);
    await waitFor("the first attempt", () => fakes.store(0).puts.length > 0);
    fakes.store(0).role = "follower";
    fakes.store(2).onPut = async () => ({ success: true });
    fakes.store(2).lead(2);
    expect(meaning(await reply)).toEqual(SERVED);
  });

  test("F7, C1: when the leader stalls during a call, the next leader gets the call with the same ids", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(0).lead(1);
    const router = routerTo(fakes);
    await router.put(putOf(), PATIENT_MS);
    fakes.store(0).stall();
    const reply = router.put(putOf(), PATIENT_MS);
    await waitFor("the stalled attempt", () => fakes.store(0).puts.length === 2);
    fakes.store(1).lead(2);
    expect(meaning(await reply)).toEqual(SERVED);
    expect(namesOf(fakes.store(1).puts)).toEqual(namesOf(fakes.store(0).puts).slice(1));
  });

  test("F7: when the leader dies during a call, the next leader gets it", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(0).lead(1);
    fakes.store(0).onPut = never;
    const router = routerTo(fakes);
    const reply = router.put(putOf(), PATIENT_MS);
    await waitFor("the attempt", () => fakes.store(0).puts.length === 1);
    await fakes.store(0).close();
    fakes.store(2).lead(2);
    expect(meaning(await reply)).toEqual(SERVED);
  });

  test("F7: servers that do not answer do not delay the search for the leader", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(0).stall();
    fakes.store(1).stall();
    fakes.store(2).lead(4);
    expect(meaning(await routerTo(fakes).put(putOf(), PATIENT_MS))).toEqual(SERVED);
  });

  test("L1: a server that claims to lead in an older term gets no calls", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(1).lead(5);
    const router = routerTo(fakes);
    await router.put(putOf(), PATIENT_MS);
    fakes.store(1).role = "follower";
    fakes.store(0).lead(3);
    expect(meaning(await router.put(putOf(), BRIEF_MS))).toEqual(UNAVAILABLE);
    expect(fakes.store(0).puts).toHaveLength(0);
  });

  test("F5: a server of another cluster at a known address gets no calls", async () => {
    await using fakes = await FakeCluster.start(2);
    fakes.store(0).clusterId = "another";
    fakes.store(0).lead(9);
    fakes.store(1).lead(1);
    expect(meaning(await routerTo(fakes).put(putOf(), PATIENT_MS))).toEqual(SERVED);
    expect(fakes.store(0).puts).toHaveLength(0);
  });
});

describe("reads with consistency LOCAL", () => {
  const local = getOf({ consistency: "LOCAL" });

  test("are served while any server answers", async () => {
    await using fakes = await FakeCluster.start(3);
    await fakes.store(0).close();
    fakes.store(1).stall();
    fakes.store(2).onGet = async () => ({ value: Buffer.from("v"), found: true });
    const router = routerTo(fakes);
    for (let i = 0; i < 3; i++) expect(meaning(await router.get(local, PATIENT_MS))).toEqual(SERVED);
  });

  test("avoid a member that has just failed one", async () => {
    await using fakes = await FakeCluster.start(2);
    const asked: number[] = [];
    for (const store of fakes.stores)
      store.onGet = async () => (asked.push(store.id) === 1 ? { code: "UNAVAILABLE" } : {});
    const router = routerTo(fakes);
    await router.current.refreshMemberList();
    for (let i = 0; i < 3; i++) expect(meaning(await router.get(local, PATIENT_MS))).toEqual(SERVED);
    expect(asked.slice(1)).toEqual(Array(3).fill(1 - (asked[0] ?? 0)));
  });

  test("F5: are never served by a server of another cluster", async () => {
    await using fakes = await FakeCluster.start(2);
    fakes.store(0).clusterId = "another";
    for (const store of fakes.stores) {
      store.onGet = async () => ({ value: Buffer.from(store.clusterId), found: true });
    }
    const router = routerTo(fakes);
    for (let i = 0; i < 4; i++) expect((await router.get(local, PATIENT_MS)).value?.toString()).toBe("fake");
  });

  test("end with UNAVAILABLE before the deadline if no server answers", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).stall();
    expect(meaning(await routerTo(fakes).get(local, BRIEF_MS))).toEqual(UNAVAILABLE);
  });
});

describe("when the cluster's members change", () => {
  test("a leader that joined unnoticed is found through a server that knows it", async () => {
    await using fakes = await FakeCluster.start(3);
    const { clusterId, members } = fakes.cluster;
    fakes.store(1).configure(members, 7);
    fakes.store(2).lead(3);
    fakes.store(2).configure(members.slice(1), 8);
    const router = new Routing();
    router.routeTo({ clusterId, members: members.slice(0, 2) });
    expect(meaning(await router.put(putOf(), PATIENT_MS))).toEqual(SERVED);
    expect(fakes.store(2).puts).toHaveLength(1);
    expect(router.current.connection?.cluster.members).toEqual(members.slice(1));
  });

  test("a leader that moved unnoticed is found through a server that knows its address", async () => {
    await using fakes = await FakeCluster.start(3);
    const { clusterId, members } = fakes.cluster;
    fakes.store(1).configure(members, 9);
    fakes.store(2).lead(3);
    fakes.store(2).configure(members, 9);
    const nowhere = `127.0.0.1:${await freePorts(1)}`;
    const before = members.map((member) => (member.id === 2 ? { ...member, address: nowhere } : member));
    const router = new Routing();
    router.routeTo({ clusterId, members: before });
    const idle = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
    idle.set({ clusterId, members: before });
    expect(meaning(await router.put(putOf(), PATIENT_MS))).toEqual(SERVED);
    expect(fakes.store(2).puts).toHaveLength(1);
    expect(router.current.connection?.cluster.members).toEqual(members);
    await waitFor("the new address without a call", async () => {
      await idle.refreshMemberList();
      return idle.connection?.cluster.members[2]?.address === members[2]?.address;
    });
    idle.set(null);
  });

  test("M4: a call in flight to a removed leader is answered by it, later calls by the next leader", async () => {
    await using fakes = await FakeCluster.start(2);
    const { members } = fakes.cluster;
    const [leader, next] = [fakes.store(0), fakes.store(1)];
    leader.lead(1);
    leader.configure(members, 1);
    const router = routerTo(fakes);
    await router.put(putOf(), PATIENT_MS);
    const answer = Promise.withResolvers<{ success: boolean }>();
    leader.onPut = () => answer.promise;
    const slow = router.put(putOf(), PATIENT_MS);
    await waitFor("the attempt", () => leader.puts.length === 2);
    leader.configure(members.slice(1), 2);
    await router.current.refreshMemberList();
    expect(router.current.connection?.clientForMember(0)).toBeNull();
    const later = router.put(putOf(), PATIENT_MS);
    answer.resolve({ success: true });
    expect(meaning(await slow)).toEqual(SERVED);
    next.lead(2);
    expect(meaning(await later)).toEqual(SERVED);
    expect([leader.puts.length, next.puts.length]).toEqual([2, 1]);
  });
});

describe("outcomes", () => {
  test("C1: all attempts at a call have the same ids, and each call has its own", async () => {
    await using fakes = await FakeCluster.start(1);
    const leader = fakes.store(0);
    leader.lead(1);
    leader.onPut = async () =>
      leader.puts.length < 3 ? { code: "UNKNOWN_OUTCOME", error: "stepped down" } : { success: true };
    const router = routerTo(fakes);
    expect(meaning(await router.put(putOf(), PATIENT_MS))).toEqual(SERVED);
    await router.put(putOf(), PATIENT_MS);
    const names = namesOf(leader.puts);
    expect(names.map((name) => names.indexOf(name))).toEqual([0, 0, 0, 3]);
    expect(leader.puts.every(({ routerId, routerCall }) => routerId > 0 && routerCall > 0)).toBe(true);
  });

  test("C1: router fields in a client's request are replaced", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    await routerTo(fakes).put(putOf({ routerId: 5, routerCall: 2 ** 60 }), PATIENT_MS);
    expect(fakes.store(0).puts[0]).toMatchObject({ routerCall: 1, clientId: 1, requestId: 1 });
  });

  test("C2: a write that the leader does not answer has an unknown outcome, and is sent once", async () => {
    await using fakes = await FakeCluster.start(3);
    fakes.store(0).lead(1);
    const router = routerTo(fakes);
    await router.put(putOf(), PATIENT_MS);
    fakes.store(0).onPut = never;
    expect(meaning(await router.put(putOf(), BRIEF_MS))).toEqual(UNKNOWN);
    expect(new Set(fakes.store(0).puts.map(({ routerCall }) => routerCall)).size).toBe(2);
  });

  test.each(["OVERLOADED", "INVALID_ARGUMENT", "FAILED_PRECONDITION"] as const)(
    "C2: the outcome stays unknown when a later attempt is refused with %s",
    async (code) => {
      await using fakes = await FakeCluster.start(1);
      const leader = fakes.store(0);
      leader.lead(1);
      leader.onPut = async () =>
        leader.puts.length === 1 ? { code: "UNKNOWN_OUTCOME" } : { code, error: "the value is too long" };
      const reply = await routerTo(fakes).put(putOf(), PATIENT_MS);
      expect(meaning(reply)).toEqual(UNKNOWN);
      expect(reply.error).toMatch(/the value is too long; the call may still take effect$/);
    },
  );

  test("P6: the reply quotes a leader with a full disk, and a later leader serves the write", async () => {
    await using fakes = await FakeCluster.start(2);
    const leader = fakes.store(0);
    leader.lead(1);
    leader.onPut = async () => {
      leader.role = "follower";
      return { code: "UNAVAILABLE", error: "the leader's disk is full; nothing was written" };
    };
    const router = routerTo(fakes);
    const reply = await router.put(putOf(), BRIEF_MS);
    expect(meaning(reply)).toEqual(UNAVAILABLE);
    expect(reply.error).toContain("the last leader reported: the leader's disk is full; nothing was written");
    leader.lead(2);
    const later = router.put(putOf(), PATIENT_MS);
    await waitFor("another attempt", () => leader.puts.length === 2);
    fakes.store(1).lead(3);
    expect(meaning(await later)).toEqual(SERVED);
  });

  test("fields that the frontend does not know reach the member and the client", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    const unknownField = encodeMessage([[99, "new"]]);
    const requests: Buffer[] = [];
    const serve = (answer: Buffer) =>
      createUnaryMethod((request, call) => {
        requests.push(request);
        call.reply(answer);
      });
    fakes.store(0).addMethods([
      ["/raft.FrontEnd/Get", serve(unknownField)],
      ["/raft.KeyValueStore/Put", serve(encodeMessage([[1, 1]]))],
    ]);
    const router = routerTo(fakes);
    const request = Buffer.concat([encodeMessage([[1, "k"]]), unknownField]);
    expect(await router.send("Get", request, PATIENT_MS)).toEqual(unknownField);
    await router.send("Put", request, PATIENT_MS);
    expect(requests.map((each) => each.subarray(0, request.length))).toEqual([request, request]);
  });

  test("C2: an answer that cannot be decoded leaves the outcome unknown", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    fakes
      .store(0)
      .addMethods([
        ["/raft.KeyValueStore/Put", createUnaryMethod((_, call) => call.reply(Buffer.from([0x12, 9])))],
      ]);
    expect(meaning(await routerTo(fakes).put(putOf(), BRIEF_MS))).toEqual(UNKNOWN);
  });

  test("without a leader a call ends with UNAVAILABLE before its deadline", async () => {
    await using fakes = await FakeCluster.start(3);
    const router = routerTo(fakes);
    const replies = await Promise.all([router.put(putOf(), BRIEF_MS), router.get(getOf(), BRIEF_MS)]);
    expect(replies.map(meaning)).toEqual([UNAVAILABLE, UNAVAILABLE]);
    expect(fakes.stores.flatMap(({ puts }) => puts)).toHaveLength(0);
  });

  test("a read that is not answered is UNAVAILABLE, never UNKNOWN_OUTCOME", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    fakes.store(0).onGet = never;
    expect(meaning(await routerTo(fakes).get(getOf(), BRIEF_MS))).toEqual(UNAVAILABLE);
  });

  test("C6: an expired call is not sent", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    const router = routerTo(fakes);
    await router.put(putOf(), PATIENT_MS);
    router.routeTo("changing");
    expect(meaning(await router.put(putOf(), 200))).toEqual(UNAVAILABLE);
    router.routeTo(fakes.cluster);
    await router.get(getOf(), PATIENT_MS);
    expect(fakes.store(0).puts).toHaveLength(1);
  });

  test("I3: an overloaded leader is reported at once, without a retry", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    fakes.store(0).onPut = async () => ({ code: "OVERLOADED", error: "overloaded" });
    const reply = await routerTo(fakes).put(putOf(), PATIENT_MS);
    expect(reply).toMatchObject({ wrongLeader: false, code: "OVERLOADED", error: "overloaded" });
    expect(fakes.store(0).puts).toHaveLength(1);
  });

  test("I2: the leader's INVALID_ARGUMENT is passed on", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    fakes.store(0).onPut = async () => ({ code: "INVALID_ARGUMENT", error: "no" });
    const reply = await routerTo(fakes).put(putOf(), PATIENT_MS);
    expect(reply).toMatchObject({ wrongLeader: false, code: "INVALID_ARGUMENT", error: "no" });
  });
});

describe("without asking a server", () => {
  const nowhere = new Routing();
  const refused = { wrongLeader: false, isError: true, code: "INVALID_ARGUMENT" } as const;

  test.each([
    ["an empty key", { key: Buffer.alloc(0) }],
    ["an oversized key", { key: Buffer.alloc(65, "k") }],
    ["a key that is not text", { key: Buffer.from([0xc0]) }],
    ["an id above 2^53", { requestId: 2 ** 60 }],
  ])("I2: %s is refused", async (_, fields) => {
    expect(meaning(await nowhere.put(putOf(fields), PATIENT_MS))).toEqual(refused);
    expect(meaning(await nowhere.get(getOf(fields), PATIENT_MS))).toEqual(refused);
  });

  test("I2: an oversized value is refused", async () => {
    const put = putOf({ value: Buffer.alloc(1025) });
    expect(meaning(await nowhere.put(put, PATIENT_MS))).toEqual(refused);
  });

  test("calls are answered at once while there is no cluster", async () => {
    const router = new Routing();
    router.routeTo(null);
    const expected = { wrongLeader: true, isError: true, code: "NO_CLUSTER" } as const;
    expect(meaning(await router.put(putOf(), null))).toEqual(expected);
    expect(meaning(await router.get(getOf(), null))).toEqual(expected);
  });

  test.each([
    [MAX_IN_FLIGHT_CALLS, 1],
    [1024, 1024],
  ])("I3: at most %d calls of %d bytes are in flight", async (count, bytes) => {
    const routing = new Routing();
    const call = { remainingMs: null, header: () => null };
    const routed = { route: {}, kind: "read", call, request: Buffer.alloc(bytes) } as unknown as RoutedCall;
    const forward = () => routing.router.forward(routed, { shouldBuffer: () => true, connection: "shared" });
    const waiting = Array.from({ length: count }, forward);
    expect((await forward()).code).toBe("OVERLOADED");
    routing.routeTo(null);
    const codes = new Set((await Promise.all(waiting)).map(({ code }) => code));
    expect([...codes, (await forward()).code]).toEqual(["NO_CLUSTER", "NO_CLUSTER"]);
  });

  test.each([
    [5000, 100, 4900],
    [200, 100, 180],
    [5, 100, 4.5],
    [null, 100, 100],
    [600_000, 100, 60_000],
    [null, 600_000, 60_000],
  ])("a call with the timeout %p and the default %d may take %d ms", (callerMs, defaultMs, expectedMs) => {
    expect(callTimeLimitFromNow(callerMs, defaultMs).timeoutMs).toBe(expectedMs);
  });
});

describe("when the cluster is replaced", () => {
  test("new calls wait for the new cluster", async () => {
    await using fakes = await FakeCluster.start(1);
    fakes.store(0).lead(1);
    const router = new Routing();
    router.routeTo("changing");
    const reply = router.put(putOf(), PATIENT_MS);
    router.routeTo(fakes.cluster);
    expect(meaning(await reply)).toEqual(SERVED);
  });

  test("waiting calls end before their deadline if it does not come", async () => {
    const router = new Routing();
    expect(meaning(await router.put(putOf(), 300))).toEqual(UNAVAILABLE);
  });

  test("C2: a write in flight to the old cluster is answered, and never sent to the new one", async () => {
    await using old = await FakeCluster.start(1, "old");
    await using fresh = await FakeCluster.start(1, "fresh");
    old.store(0).lead(1);
    old.store(0).onPut = never;
    fresh.store(0).lead(1);
    const router = new Routing();
    router.routeTo(old.cluster);
    const doubtful = router.put(putOf(), PATIENT_MS);
    await waitFor("the attempt", () => old.store(0).puts.length === 1);
    router.routeTo("changing");
    await old.store(0).close();
    router.routeTo(fresh.cluster);
    expect(meaning(await doubtful)).toEqual(UNKNOWN);
    expect(fresh.store(0).puts).toHaveLength(0);
  });

  test("a call that waits for a leader of the old cluster is answered", async () => {
    await using fakes = await FakeCluster.start(1);
    const router = routerTo(fakes);
    const reply = router.put(putOf(), PATIENT_MS);
    await waitFor("the search", () => (router.current.connection?.leaderMissingMs ?? 0) > 0);
    router.routeTo(null);
    expect(meaning(await reply)).toEqual(UNAVAILABLE);
  });
});
