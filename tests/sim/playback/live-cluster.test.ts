import { expect, test } from "bun:test";
import { requireDefined } from "../../../src/base/assert.ts";
import { Random } from "../../../src/base/random.ts";
import { InteractiveCluster } from "../../../src/sim/playback/live-cluster.ts";
import { Player } from "../../../src/sim/playback/player.ts";
import {
  leaderInFrame,
  recordedLogEntries,
  frameAt,
  type PlaybackFrame,
} from "../../../src/sim/playback/recording.ts";
import { describeClusterState } from "../../../src/sim/playback/summary.ts";
import { longTest } from "../../long-test.ts";

function run(live: InteractiveCluster, ms = 1000): PlaybackFrame {
  live.runUntil(live.recording.end + ms);
  return frameAt(live.recording, live.recording.end);
}

function elected() {
  const live = new InteractiveCluster(26);
  const leader = requireDefined(leaderInFrame(run(live)), "a leader").id;
  return { live, leader, follower: (leader + 1) % 5 };
}

function distinctLogs({ recording }: InteractiveCluster, { servers }: PlaybackFrame): Set<string> {
  return new Set(
    servers.map((server) =>
      recordedLogEntries(recording, server)
        .map(({ text }) => text)
        .join(" "),
    ),
  );
}

test("a write to a leader without a majority is replaced, and rewinding shows it again", () => {
  const { live, leader, follower } = elected();
  live.partition([leader, follower]);
  live.write(null, "x", "lost");
  const split = run(live, 50);
  expect(describeClusterState(split)).toBe(`S${leader} leads term 1, but cannot reach a majority.`);
  run(live);
  live.write(null, "x", "kept");
  live.healAll();
  expect(distinctLogs(live, run(live))).toEqual(new Set(["no-op no-op x=kept"]));
  expect(live.keyValuesAt(3)).toEqual(["x=kept"]);
  expect(distinctLogs(live, frameAt(live.recording, split.atMs))).toEqual(new Set(["no-op", "no-op x=lost"]));
});

test("a write is refused by a follower, by a server that is down, and without a leader", () => {
  const { live, leader, follower } = elected();
  expect(live.write(follower, "x", "1")).toBe(`S${follower} is not the leader; S${leader} is.`);
  for (const id of [0, 1, 2]) live.setRunning(id, false);
  expect(describeClusterState(run(live))).toBe("No leader: no server can reach a majority.");
  expect(live.write(0, "x", "1")).toBe("S0 is down.");
  expect(live.write(null, "x", "1")).toStartWith("There is no leader");
});

test("a follower that missed discarded entries gets the snapshot", () => {
  const { live, leader, follower } = elected();
  live.setRunning(follower, false);
  live.write(null, "x", "1");
  run(live, 100);
  live.takeSnapshot(leader);
  live.healAll();
  expect(run(live).servers[follower]).toMatchObject({ baseIndex: 2, commitIndex: 2 });
});

longTest("whatever the user does, the servers agree after a repair, and old history is discarded", () => {
  const live = new InteractiveCluster(2);
  const random = new Random(2);
  for (let i = 0; i < 500; i += 1) {
    const id = random.int(0, 4);
    random.pick<() => unknown>([
      () => live.write(null, "x", `${i}`),
      () => live.setRunning(id, random.chance(0.7)),
      () => live.setLinkConnected(id, (id + random.int(1, 4)) % 5, random.chance(0.7)),
      () => live.fireElectionTimeout(id),
      () => live.takeSnapshot(id),
    ])();
    run(live, random.int(0, 60));
  }
  live.healAll();
  const { servers } = run(live);
  expect(new Set(servers.flatMap(({ commitIndex, lastIndex }) => [commitIndex, lastIndex])).size).toBe(1);
  expect(live.recording.start).toBeGreaterThan(0);
  expect(frameAt(live.recording, live.recording.start).servers).toHaveLength(5);
});

test("a step runs the cluster to the next message, and a step back returns", () => {
  const live = new InteractiveCluster(26);
  const player = new Player(live.recording, live);
  const inFlight = (): string[] =>
    frameAt(live.recording, player.playheadMs).messages.map(({ text }) => text);
  player.stepToNextEvent();
  player.advanceByRealSeconds(10);
  const requests = inFlight();
  expect(requests).toContain("request pre-vote, term 1, log ends at 0(0)");
  player.stepToNextEvent();
  player.advanceByRealSeconds(10);
  expect(inFlight()).toContain("pre-vote granted, term 1");
  player.stepBack();
  expect(inFlight()).toEqual(requests);
});

test("a step ends although all servers are down", () => {
  const live = new InteractiveCluster(26);
  for (const id of [0, 1, 2, 3, 4]) live.setRunning(id, false);
  live.runToNextPausePoint();
  expect(describeClusterState(run(live, 0))).toBe("No server is running.");
});
