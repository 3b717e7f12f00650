import { describe, expect, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import type { Cluster } from "../../src/routing/calls/cluster.ts";
import { deadlineIn } from "../../src/base/deadline.ts";
import { CurrentCluster } from "../../src/routing/calls/current-cluster.ts";
import type { ReplyFromFrontend } from "../../src/routing/calls/frontend-reply.ts";
import { MembershipProxy } from "../../src/routing/calls/membership.ts";
import type { Member } from "../../src/engine/raft/entry.ts";
import type { GenericResponse } from "../../src/net/wire/wire.ts";
import { longTest } from "../long-test.ts";
import { FakeCluster, never, type FakeStore } from "./fake-store.ts";

/** Long enough for a busy machine. Tests that wait for a timeout use BRIEF_MS. */
const PATIENT_MS = 20_000;
const BRIEF_MS = 1500;

const ADD = { id: 2, address: "", nonVoter: false };
const REFUSAL: Partial<GenericResponse> = {
  error: "another membership change is in progress",
  code: "FAILED_PRECONDITION",
};

/** A cluster of servers 0 and 1, of which server 0 leads. Server 2 runs and can be added. */
class Scene implements AsyncDisposable {
  readonly fakes: FakeCluster;
  readonly membership: MembershipProxy;
  /** What onMembersChanged was called with. */
  readonly reported: Cluster[] = [];
  readonly current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR, {
    onMembersChanged: (cluster) => this.reported.push(cluster),
  });

  private constructor(fakes: FakeCluster) {
    this.fakes = fakes;
    this.membership = new MembershipProxy(this.current);
  }

  static async create(): Promise<Scene> {
    const scene = new Scene(await FakeCluster.start(3));
    const { clusterId } = scene.fakes.cluster;
    scene.store(0).lead(1);
    scene.store(0).configure(scene.members(0, 1), 0);
    scene.current.set({ clusterId, members: scene.members(0, 1) });
    return scene;
  }

  store(id: number): FakeStore {
    return this.fakes.store(id);
  }

  members(...ids: readonly number[]): readonly Member[] {
    return this.fakes.cluster.members.filter(({ id }) => ids.includes(id));
  }

  /** Sets how the leader answers AddMember. Returns a function that counts the calls. */
  onAdd(answer: (attempt: number) => Promise<Partial<GenericResponse>>): () => number {
    let attempts = 0;
    this.store(0).onAdd = () => answer(++attempts);
    return () => attempts;
  }

  get known(): readonly number[] {
    return this.current.connection?.cluster.members.map(({ id }) => id) ?? [];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.current.set(null);
    await this.fakes[Symbol.asyncDispose]();
  }
}

function codeOf({ wrongLeader, code }: ReplyFromFrontend) {
  return [wrongLeader, code];
}

describe("a membership change", () => {
  test("reaches the leader unchanged, and the frontend knows the new members before it replies", async () => {
    await using scene = await Scene.create();
    const { membership } = scene;
    const leader = scene.store(0);
    const asked: unknown[] = [];
    leader.onAdd = async (args) => {
      asked.push(args);
      leader.configure(scene.members(0, 1, 2), 5);
      return { success: true };
    };
    leader.onPromote = async (id) => {
      asked.push(id);
      return { success: true };
    };
    leader.onRemove = async (id) => {
      asked.push(id);
      leader.configure(scene.members(0, 2), 6);
      return { success: true };
    };
    const add = { id: 2, address: "10.0.0.3:9001", nonVoter: true };
    expect(await membership.add(add, PATIENT_MS)).toEqual({ wrongLeader: false, code: "OK" });
    expect(scene.known).toEqual([0, 1, 2]);
    expect(codeOf(await membership.promote(2, PATIENT_MS))).toEqual([false, "OK"]);
    expect(codeOf(await membership.remove(1, null))).toEqual([false, "OK"]);
    expect(scene.known).toEqual([0, 2]);
    expect(asked).toEqual([add, 2, 1]);
    expect(scene.reported.map(({ members }) => members.map(({ id }) => id))).toEqual([
      [0, 1, 2],
      [0, 2],
    ]);
  });

  test("M2: that the leader refuses is answered with the leader's error", async () => {
    await using scene = await Scene.create();
    const attempts = scene.onAdd(async () => REFUSAL);
    expect(await scene.membership.add(ADD, PATIENT_MS)).toEqual({ wrongLeader: false, ...REFUSAL });
    expect(attempts()).toBe(1);
  });

  test("M1: is tried again while the leader is not ready, and sent to the next leader", async () => {
    await using scene = await Scene.create();
    const attempts = scene.onAdd(async (attempt) => {
      if (attempt < 3) return { code: "UNAVAILABLE", error: "just elected" };
      scene.store(0).role = "follower";
      scene.store(1).lead(2);
      return { code: "NOT_LEADER", error: "not the leader" };
    });
    scene.store(1).onAdd = async () => ({ success: true });
    expect(codeOf(await scene.membership.add(ADD, PATIENT_MS))).toEqual([false, "OK"]);
    expect(attempts()).toBe(3);
  });

  longTest("without a leader is UNAVAILABLE before the deadline", async () => {
    await using scene = await Scene.create();
    scene.store(0).role = "follower";
    const reply = await scene.membership.remove(1, BRIEF_MS);
    expect(codeOf(reply)).toEqual([true, "UNAVAILABLE"]);
    expect(reply.error).toMatch(/^no leader served the call within \d+ ms: nothing was done; /);
  });

  test("without a cluster is answered at once", async () => {
    const current = new CurrentCluster(NO_CREDENTIALS_AUTHENTICATOR);
    current.set(null);
    expect(codeOf(await new MembershipProxy(current).add(ADD, null))).toEqual([true, "NO_CLUSTER"]);
  });

  test("C2: whose outcome the leader does not know is not sent again", async () => {
    await using scene = await Scene.create();
    const attempts = scene.onAdd(async () => ({ code: "UNKNOWN_OUTCOME", error: "stepped down" }));
    const reply = await scene.membership.add(ADD, PATIENT_MS);
    expect([codeOf(reply), reply.error]).toEqual([[true, "UNKNOWN_OUTCOME"], "stepped down"]);
    expect(attempts()).toBe(1);
  });

  longTest("C2: that the leader does not answer has an unknown outcome", async () => {
    await using scene = await Scene.create();
    scene.store(0).onRemove = never;
    const reply = await scene.membership.remove(1, BRIEF_MS);
    expect(codeOf(reply)).toEqual([true, "UNKNOWN_OUTCOME"]);
    expect(reply.error).toMatch(/^outcome unknown: no leader .*; the call may still take effect$/);
  });
});

describe("a leadership transfer", () => {
  test("is answered with the new leader's id", async () => {
    await using scene = await Scene.create();
    const leader = scene.store(0);
    const asked: unknown[] = [];
    leader.onTransfer = async ({ to }) => {
      asked.push(to);
      leader.role = "follower";
      scene.store(1).lead(2);
      return { success: true, leaderId: 1 };
    };
    const reply = await scene.membership.transferLeadership(null, PATIENT_MS);
    expect([codeOf(reply), reply.value?.toString()]).toEqual([[false, "OK"], "1"]);
    scene.store(1).onTransfer = async ({ to }) => ({ success: true, leaderId: to ?? 9 });
    expect((await scene.membership.transferLeadership(0, PATIENT_MS)).value?.toString()).toBe("0");
    expect(asked).toEqual([undefined]);
  });

  longTest("has succeeded if its target leads before the old leader answers", async () => {
    await using scene = await Scene.create();
    scene.store(0).onTransfer = () => {
      scene.store(0).role = "follower";
      scene.store(1).lead(2);
      return new Promise(() => {});
    };
    const reply = await scene.membership.transferLeadership(1, PATIENT_MS);
    expect([codeOf(reply), reply.value?.toString()]).toEqual([[false, "OK"], "1"]);
  });

  test("that fails is not tried again, because no write is served meanwhile", async () => {
    await using scene = await Scene.create();
    let attempts = 0;
    scene.store(0).onTransfer = async () => {
      attempts += 1;
      return { code: "UNAVAILABLE", error: "no other server became the leader in time" };
    };
    const reply = await scene.membership.transferLeadership(1, PATIENT_MS);
    expect([codeOf(reply), reply.error]).toEqual([
      [true, "UNAVAILABLE"],
      "no other server became the leader in time",
    ]);
    expect(attempts).toBe(1);
  });
});

describe("admitting a running server as a voter", () => {
  test("adds it, then promotes it once it has caught up", async () => {
    await using scene = await Scene.create();
    const leader = scene.store(0);
    const [voting] = scene.members(2);
    const nonVoter = { ...voting, id: 2, address: voting?.address ?? "", voter: false };
    const calls: string[] = [];
    leader.onAdd = async () => {
      calls.push("add");
      leader.configure([...scene.members(0, 1), nonVoter], 3);
      return { code: "UNKNOWN_OUTCOME", error: "it has not caught up" };
    };
    leader.onPromote = async () => {
      calls.push("promote");
      if (calls.length < 3) return { code: "FAILED_PRECONDITION", error: "it has not caught up" };
      leader.configure(scene.members(0, 1, 2), 4);
      return { success: true };
    };
    await Promise.all([
      scene.membership.addOrPromoteToVoter(2, deadlineIn(PATIENT_MS)),
      scene.membership.addOrPromoteToVoter(2, deadlineIn(PATIENT_MS)),
    ]);
    expect(calls).toEqual(["add", "promote", "promote"]);
    expect(scene.known).toEqual([0, 1, 2]);
  });

  test("M2: fails after the leader has refused three times", async () => {
    await using scene = await Scene.create();
    const attempts = scene.onAdd(async () => REFUSAL);
    await expect(scene.membership.addOrPromoteToVoter(2, deadlineIn(PATIENT_MS))).rejects.toMatchObject({
      code: "failedPrecondition",
      message: REFUSAL.error,
    });
    expect(attempts()).toBe(3);
  });

  longTest("fails before the deadline if there is no leader", async () => {
    await using scene = await Scene.create();
    scene.store(0).role = "follower";
    await expect(scene.membership.addOrPromoteToVoter(2, deadlineIn(BRIEF_MS))).rejects.toMatchObject({
      code: "unavailable",
    });
  });

  test("never adds it to the cluster of a later StartRaft", async () => {
    await using scene = await Scene.create();
    await using fresh = await FakeCluster.start(1, "fresh");
    const attempts = scene.onAdd(async () => {
      scene.current.set(fresh.cluster);
      return REFUSAL;
    });
    fresh.store(0).lead(1);
    let isAsked = false;
    fresh.store(0).onAdd = async () => {
      isAsked = true;
      return { success: true };
    };
    await expect(scene.membership.addOrPromoteToVoter(2, deadlineIn(PATIENT_MS))).rejects.toMatchObject({
      code: "unavailable",
      message: "the cluster was replaced or stopped",
    });
    expect([attempts(), isAsked]).toEqual([1, false]);
  });
});
