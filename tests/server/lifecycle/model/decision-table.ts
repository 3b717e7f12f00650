/** What the tests of `decide` share. */
import { expect, test } from "bun:test";
import { decide } from "../../../../src/server/lifecycle/model/decide.ts";
import type { StartupFacts } from "../../../../src/server/lifecycle/model/facts.ts";
import {
  type Change,
  all,
  changed,
  files,
  flags,
  log,
  order,
  peers,
  recalls,
  serving,
  set,
} from "./changes.ts";
import { NO_FILES, found, leader, peerName, stepText, voters } from "./examples.ts";

/** Declares a test for each row: its name, the expected step, and how its facts differ from `base`. */
export function table(title: string, base: StartupFacts, rows: [string, string, Change[]][]): void {
  test.each(rows)(`${title}: %s: %s`, (_, expected, changes) => {
    expect(stepText(decide(changed(base, changes)))).toBe(expected);
  });
}

export const ALONE = { members: voters(0) };
export const UNLISTED = { members: voters(1, 2, 3) };
export const FIVE = { members: voters(0, 1, 2, 3, 4) };
export const OTHER = { clusterId: "b" };
export const SUCCESSOR = { clusterId: "b", formerClusters: ["a"], members: voters(1) };
export const RIVAL = { clusterId: "b", formerClusters: ["z"], members: voters(1) };
export const LONGER = { last: { index: 11, term: 2 } };
export const LATER = { last: { index: 9, term: 3 } };
export const EMPTY_2 = found("empty", 2);
export const SILENCE = peers();
export const LED = peers(leader(1));
export const UNASKED = set({ survey: null });
export const EARLY = set({ waitedForPeersOrPlatformMs: 0, leaderlessMs: 0 });
export const AS_M1 = all(flags({ self: peerName(1) }), peers(found("empty", 0), EMPTY_2));
export const HAS_SEEN = recalls({ lastSeenCluster: { clusterId: "a", addresses: ["m1:1", "m7:1"] } });
export const HAD_FILES = set({
  local: { ...NO_FILES, clusterOfSetAsideFiles: { clusterId: "a", addresses: [] } },
});
export const CLAIMED = recalls({ ownAddressInOtherCluster: "m0:1" });
export const YIELDS = all(serving(ALONE), files({ yieldsToClaims: true }));
export const FORCED = all(serving({ ...ALONE, leaderId: 0 }), files({ formerClusters: ["z"] }));
export const REMOVED = files({ standing: "removed" });
export const REPLACED = files({ standing: "replaced" });
export const BROKEN = files({ condition: "beyondRepair" });
export const SURVIVES = order("a@2:force:m0");
export const NAMED_AS_LOST = all(log(), order("a@2:force:m1:m0+m2"));
