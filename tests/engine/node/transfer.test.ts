/** Leadership transfers (dissertation §3.10). Server 0 leads at first. */
import { describe, expect, test } from "bun:test";
import type { LeaderTransferOutcome } from "../../../src/engine/node/pending-transfers.ts";
import type { CommandOutcome } from "../../../src/engine/node/pending-proposals.ts";
import type { MemberId } from "../../../src/engine/raft/entry.ts";
import { fill, ledByServer0, type NodeCluster, put } from "./node-cluster.ts";

function transfer(cluster: NodeCluster, id: MemberId, to: MemberId | null): Promise<LeaderTransferOutcome> {
  return cluster.finish(cluster.node(id).transferLeadership(to));
}

describe("a transfer of leadership", () => {
  test.each([1, 2])(
    "makes server %d the leader in the next term, without an election timeout",
    async (to) => {
      const cluster = await ledByServer0(3);
      await fill(cluster, 0, 10);
      const outcome = await cluster.finish(cluster.node(0).transferLeadership(to), 50);
      expect(outcome).toEqual({ kind: "done", leaderId: to });
      await cluster.until(() => cluster.isReady(to), 50);
      expect(cluster.node(to).status().currentTerm).toBe(2);
      await fill(cluster, to, 10);
    },
  );

  test("goes to the follower with the longest log if no server is named", async () => {
    const cluster = await ledByServer0(3);
    cluster.intercept = (_from, to, request) => {
      const carries = request.kind === "appendEntries" && request.entries.length > 0;
      return to === 1 && carries ? null : request;
    };
    await fill(cluster, 0, 10);
    expect(await transfer(cluster, 0, null)).toEqual({ kind: "done", leaderId: 2 });
  });

  test("C2: earlier puts succeed, and puts during the transfer are refused", async () => {
    const cluster = await ledByServer0(3);
    const before = Array.from({ length: 20 }, (_, i) => cluster.node(0).execute(put(`a${i}`, "v")));
    const transferred = cluster.node(0).transferLeadership(1);
    const refused = await cluster.node(0).execute(put("b", "v"));
    expect(refused).toEqual({ kind: "transferring", to: 1 });
    const kinds = (await cluster.finish(Promise.all(before))).map(({ kind }) => kind);
    expect(new Set(kinds)).toEqual(new Set(["done"]));
    await cluster.finish(transferred);
    expect(await cluster.node(0).execute(put("b", "v"))).toEqual({ kind: "notLeader", leaderId: 1 });
    await fill(cluster, 1, 1);
    expect(cluster.node(1).get("b")).toBeUndefined();
  });

  test("L1: does not interrupt reads", async () => {
    const cluster = await ledByServer0(3);
    await fill(cluster, 0, 10);
    cluster.storage(1).delayMs = 30;
    void cluster.node(0).execute(put("k", "v"));
    const transferred = cluster.node(0).transferLeadership(1);
    await cluster.clock.advance(1);
    expect(cluster.node(0).status().leaderTransferTarget).toBe(1);
    for (const id of [0, 1, 2]) {
      expect(await cluster.finish(cluster.node(id).awaitLinearizableRead())).toEqual({ kind: "ready" });
    }
    expect(cluster.node(0).status().leaderTransferTarget).toBe(1);
    expect(await cluster.finish(transferred)).toEqual({ kind: "done", leaderId: 1 });
  });

  test("fails if the server does not respond, and puts continue", async () => {
    const cluster = await ledByServer0(3);
    cluster.isolate(2);
    expect(await cluster.finish(cluster.node(0).transferLeadership(2), 1000)).toEqual({ kind: "failed" });
    expect(cluster.count("transferFailed", 0)).toBe(1);
    await fill(cluster, 0, 10);
    expect(await transfer(cluster, 0, 2)).toEqual({ kind: "refused", why: "unreachable" });
    expect(cluster.node(0).status().currentTerm).toBe(1);
  });

  test("is refused with a reason if it is impossible", async () => {
    const cluster = await ledByServer0(3);
    expect(await transfer(cluster, 0, 0)).toEqual({ kind: "refused", why: "self" });
    expect(await transfer(cluster, 0, 7)).toEqual({ kind: "refused", why: "unknownMember" });
    expect(await transfer(cluster, 1, 2)).toEqual({ kind: "notLeader", leaderId: 0 });
    const first = cluster.node(0).transferLeadership(1);
    expect(await cluster.node(0).transferLeadership(2)).toEqual({ kind: "refused", why: "inProgress" });
    const again = cluster.node(0).transferLeadership(1);
    expect(await cluster.finish(first)).toEqual({ kind: "done", leaderId: 1 });
    expect(await cluster.finish(again)).toEqual({ kind: "done", leaderId: 1 });
    const alone = await ledByServer0(1);
    expect(await transfer(alone, 0, null)).toEqual({ kind: "refused", why: "noSuccessor" });
  });

  test("C5: fails when the disk of the leader fails", async () => {
    const cluster = await ledByServer0(3);
    cluster.storage(1).delayMs = 1000;
    void cluster.node(0).execute(put("k", "v"));
    const transferred = cluster.node(0).transferLeadership(1);
    cluster.storage(0).fails = true;
    expect(await cluster.finish(transferred, 100)).toEqual({ kind: "failed" });
    expect(await transfer(cluster, 0, 1)).toEqual({ kind: "notLeader", leaderId: null });
  });
});

describe("a leader that is stopped", () => {
  test("transfers its leadership first, which avoids an election timeout", async () => {
    const cluster = await ledByServer0(3);
    await fill(cluster, 0, 10);
    await cluster.finish(cluster.node(0).stop(), 50);
    await cluster.until(() => cluster.isReady(1) || cluster.isReady(2), 50);
    const leader = cluster.isReady(1) ? 1 : 2;
    expect(cluster.node(leader).status().currentTerm).toBe(2);
    await fill(cluster, leader, 10);
  });

  test("completes pending puts and refuses new ones", async () => {
    const cluster = await ledByServer0(3);
    const waiting = Array.from({ length: 20 }, (_, i) => cluster.node(0).execute(put(`a${i}`, "v")));
    const stopped = cluster.node(0).stop();
    expect((await cluster.node(0).execute(put("b", "v"))).kind).toBe("transferring");
    const kinds = (await cluster.finish(Promise.all(waiting))).map(({ kind }) => kind);
    expect(new Set(kinds)).toEqual(new Set(["done"]));
    await cluster.finish(stopped);
    expect((await cluster.node(0).execute(put("b", "v"))).kind).toBe("stopping");
  });

  test("stops within 600 ms if no follower is reachable", async () => {
    const cluster = await ledByServer0(3);
    for (const id of [1, 2]) cluster.isolate(id);
    const waiting = cluster.node(0).execute(put("k", "v"));
    await cluster.finish(cluster.node(0).stop(), 600);
    expect((await waiting).kind).toBe("unknown");
    const alone = await ledByServer0(1);
    await alone.finish(alone.node(0).stop(), 20);
  });

  test("waits for a transfer in progress; calling stop twice is the same as once", async () => {
    const cluster = await ledByServer0(3);
    const transferred = cluster.node(0).transferLeadership(2);
    const stopped = [cluster.node(0).stop(), cluster.node(0).stop()];
    expect(await cluster.finish(transferred)).toEqual({ kind: "done", leaderId: 2 });
    await cluster.finish(Promise.all(stopped));
    expect(cluster.failures).toEqual([]);
  });

  test("F4: a rolling restart loses no put of clients that follow the leader", async () => {
    const cluster = await ledByServer0(3);
    const kinds = new Set<string>();
    const running = { over: false };
    let at: MemberId = 0;
    const client = async (name: string): Promise<number> => {
      let done = 0;
      while (!running.over) {
        const outcome: CommandOutcome = await cluster.node(at).execute(put(name, `${done}`));
        kinds.add(outcome.kind);
        if (outcome.kind === "done") done += 1;
        else {
          at = [0, 1, 2].find((id) => cluster.node(id).status().role === "leader") ?? at;
          await new Promise<void>((resolve) => void cluster.clock.setTimer(1, resolve));
        }
      }
      return done;
    };
    const clients = ["a", "b", "c"].map(client);
    for (const id of [0, 1, 2]) {
      await cluster.clock.advance(100);
      await cluster.restart(id);
      await cluster.until(() => [0, 1, 2].some((other) => cluster.isReady(other)));
    }
    running.over = true;
    const counts = await cluster.finish(Promise.all(clients));
    expect(Math.min(...counts)).toBeGreaterThan(50);
    expect(kinds).not.toContain("unknown");
    expect(cluster.failures).toEqual([]);
  });
});

test("an idle leader that stops begins the transfer at once, and closes its transport after it", async () => {
  const cluster = await ledByServer0(3);
  await cluster.clock.advance(70);
  const stopped = cluster.node(0).stop();
  await cluster.clock.advance(0);
  expect(cluster.count("transferStarted")).toBe(1);
  await cluster.finish(stopped);
  expect([...cluster.closedTransports]).toEqual([0]);
});
