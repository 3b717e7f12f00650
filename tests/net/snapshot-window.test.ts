import { expect, test } from "bun:test";
import { relayWindowBytes, snapshotWindowBytes } from "../../src/net/snapshot-window.ts";

test("a frontend holds little of a snapshot from a near member, and a full window from a far one", () => {
  expect([0, 0.3, 100].map(relayWindowBytes)).toEqual([256 * 1024, 256 * 1024, snapshotWindowBytes()]);
});
