import { expect, test } from "bun:test";
import { ClusterEvents, type ObservedMember } from "../../src/client/cluster-events.ts";
import type { ServerStatus } from "../../src/net/wire/wire.ts";

function up(id: number, status: Partial<ServerStatus> = {}): ObservedMember {
  const server = { role: "follower", term: 1, pid: 100, ...status } as ServerStatus;
  return { id, address: "", voter: true, reachable: true, server };
}

const down = (id: number): ObservedMember => ({ ...up(id), reachable: false, server: null });
const leading = (id: number, term: number): ObservedMember => up(id, { role: "leader", term });

function eventsOf(...rounds: readonly (readonly ObservedMember[])[]): readonly string[] {
  const events = new ClusterEvents();
  for (const [at, members] of rounds.entries()) events.observe(members, at);
  return events.latest.map(({ id, kind }) => `${id} ${kind}`);
}

test("a deposed leader that returns is not reported as elected again", () => {
  const events = eventsOf([leading(0, 1), up(1)], [down(0), leading(1, 2)], [leading(0, 1), leading(1, 2)]);
  expect(events).toEqual(["0 elected", "0 unreachable", "1 elected", "0 reachable"]);
});

test("a restart is reported even if the server was never seen down", () => {
  const events = eventsOf([up(0)], [up(0, { pid: 101 })], [down(0)], [up(0, { pid: 102 })]);
  expect(events).toEqual(["0 restarted", "0 unreachable", "0 restarted"]);
});

test("members are reported when they are added, promoted and removed", () => {
  const events = eventsOf([up(0)], [up(0), { ...up(1), voter: false }], [up(0), up(1)], [up(1)]);
  expect(events).toEqual(["1 added", "1 promoted", "0 removed"]);
});

test("a round of calls that was overtaken by a later one is ignored", () => {
  const events = new ClusterEvents();
  events.observe([up(0)], 2);
  events.observe([down(0)], 1);
  expect(events.latest).toEqual([]);
});

test("only the last 50 events are kept", () => {
  const events = eventsOf(...Array.from({ length: 100 }, (_, term) => [leading(0, term)]), [down(0)]);
  expect([events.length, events.at(-1)]).toEqual([50, "0 unreachable"]);
});
