import { expect, test } from "bun:test";
import { KnownMembers } from "../../../src/routing/calls/known-members.ts";
import type { Member } from "../../../src/engine/raft/entry.ts";

function members(...ids: readonly number[]): readonly Member[] {
  return ids.map((id) => ({ id, address: `host-${id}:1`, voter: true }));
}

/** Returns the status of a server that has the configuration of `ids` at `configurationIndex`. */
function status(role: string, term: number, configurationIndex: number, ...ids: readonly number[]) {
  return { role, term, configurationIndex, members: members(...ids) };
}

function knownMembers(...ids: readonly number[]): KnownMembers {
  return new KnownMembers({ clusterId: "c", members: members(...ids) }, new Map());
}

function idsOf(servers: readonly Member[]): readonly number[] {
  return servers.map(({ id }) => id);
}

test("the leader of the highest term decides who the members are", () => {
  const known = knownMembers(0, 1, 2);
  expect(known.updateFromServerStatus(status("leader", 4, 10, 0, 1, 2, 3))).toBe("cluster");
  expect(known.updateFromServerStatus(status("leader", 3, 99, 0))).toBe("nothing");
  expect(idsOf(known.cluster.members)).toEqual([0, 1, 2, 3]);
});

test("M3: the next leader may have truncated a change of the previous one", () => {
  const known = knownMembers(0, 1, 2);
  known.updateFromServerStatus(status("leader", 4, 10, 0, 1, 2, 3));
  expect(known.updateFromServerStatus(status("leader", 5, 0, 0, 1, 2))).toBe("cluster");
  expect(idsOf(known.cluster.members)).toEqual([0, 1, 2]);
});

test("late answers of one leader do not undo newer ones", () => {
  const known = knownMembers(0);
  known.updateFromServerStatus(status("leader", 1, 7, 0, 2));
  expect(known.updateFromServerStatus(status("leader", 1, 5, 0, 1))).toBe("nothing");
  expect(idsOf(known.cluster.members)).toEqual([0, 2]);
});

test("servers that only a follower names are asked, but are no members until a leader confirms them", () => {
  const known = knownMembers(0, 1, 2);
  expect(known.updateFromServerStatus(status("follower", 9, 30, 2, 3, 4))).toBe("servers");
  expect(idsOf(known.cluster.members)).toEqual([0, 1, 2]);
  expect(idsOf(known.serversToPoll)).toEqual([0, 1, 2, 3, 4]);
  expect(known.updateFromServerStatus(status("leader", 9, 30, 2, 3, 4))).toBe("cluster");
  expect(idsOf(known.serversToPoll)).toEqual([2, 3, 4]);
});

test("a follower with an older configuration than the leader adds no servers", () => {
  const known = knownMembers(0, 1);
  known.updateFromServerStatus(status("leader", 3, 20, 0, 1));
  expect(known.updateFromServerStatus(status("follower", 3, 10, 0, 1, 2))).toBe("nothing");
  expect(idsOf(known.serversToPoll)).toEqual([0, 1]);
});

test("M3: a follower in a later term adds servers, even with an older configuration", () => {
  const known = knownMembers(0, 1, 2);
  known.updateFromServerStatus(status("leader", 1, 5, 0, 1));
  // The removal of server 2 was never committed, and server 2 leads now.
  expect(known.updateFromServerStatus(status("follower", 2, 0, 0, 1, 2))).toBe("servers");
  expect(idsOf(known.serversToPoll)).toEqual([0, 1, 2]);
  expect(known.updateFromServerStatus(status("leader", 2, 0, 0, 1, 2))).toBe("cluster");
});

test("a member with a new address is asked at both addresses until a leader answers", () => {
  const known = knownMembers(0, 1);
  const moved = [...members(0), { id: 1, address: "elsewhere:1", voter: true }];
  expect(known.updateFromServerStatus({ ...status("follower", 9, 20), members: moved })).toBe("servers");
  expect(known.updateFromServerStatus({ ...status("follower", 9, 20), members: moved })).toBe("nothing");
  expect(known.cluster.members).toEqual(members(0, 1));
  expect(known.serversToPoll.map(({ address }) => address)).toEqual(["host-0:1", "host-1:1", "elsewhere:1"]);
  expect(known.updateFromServerStatus({ ...status("leader", 9, 20), members: moved })).toBe("cluster");
  expect(known.serversToPoll).toEqual(moved);
});

test("a server that waits to be added knows no members and changes nothing", () => {
  const known = knownMembers(0, 1);
  expect(known.updateFromServerStatus(status("follower", 9, 9))).toBe("nothing");
  expect(idsOf(known.serversToPoll)).toEqual([0, 1]);
});

test("a new address or a lost vote is a change", () => {
  const known = knownMembers(0);
  const moved = [{ id: 0, address: "elsewhere:1", voter: true }];
  expect(known.updateFromServerStatus({ ...status("leader", 1, 1), members: moved })).toBe("cluster");
  const demoted = [{ id: 0, address: "elsewhere:1", voter: false }];
  expect(known.updateFromServerStatus({ ...status("leader", 1, 2), members: demoted })).toBe("cluster");
  expect(known.updateFromServerStatus({ ...status("leader", 1, 3), members: demoted })).toBe("nothing");
});

test("addresses from the command line override those of the cluster", () => {
  const overrides = new Map([[1, "tunnel:7"]]);
  const known = new KnownMembers({ clusterId: "c", members: members(0, 1) }, overrides);
  known.updateFromServerStatus(status("leader", 1, 1, 0, 1, 2));
  expect(known.cluster.members.map(({ address }) => address)).toEqual(["host-0:1", "tunnel:7", "host-2:1"]);
});
