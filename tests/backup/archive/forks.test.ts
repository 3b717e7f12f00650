import { expect, test } from "bun:test";
import { FaultyStore } from "../../../src/sim/backup/faulty-store.ts";
import { catalogueOf } from "../../../src/backup/archive/catalogue.ts";
import { defined } from "../../../src/base/assert.ts";
import { formatObjectName } from "../../../src/backup/archive/layout.ts";
import { noteForks } from "../../../src/backup/archive/forks.ts";

function log(index: number, waypoint: number) {
  const trace = { keys: 1, checksum: 1, waypoint };
  return {
    name: formatObjectName({
      kind: "log",
      clusterId: "c",
      firstIndex: 2,
      index,
      revision: index,
      firstTimeMs: 0,
      timeMs: 0,
      trace,
    }),
    size: 1,
  };
}

test.each([
  [1, true],
  [2, false],
])(
  "K5: with an unreadable object of waypoint %d, a folder is proven to have one history: %p",
  async (waypoint, isProven) => {
    const [history] = catalogueOf([log(3, 1), log(9, waypoint)]);
    expect(await noteForks(new FaultyStore(), defined(history, "a history"), new Map())).toBe(isProven);
  },
);
