import { expect, spyOn, test } from "bun:test";
import { ValueFiles } from "../../../../src/engine/storage/values/value-files.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { put } from "../../kv/command-arbitrary.ts";
import { Member, RAISE } from "../sample-member.ts";

async function memberWith(count: number, prefix: string, filler: string): Promise<Member> {
  const member = await Member.create(new MemoryDisk().mount());
  await member.write(RAISE);
  for (let n = 0; n < count; n += 1) await member.write(put(`${prefix}${n}`, filler.repeat(100)));
  await member.checkpoint();
  return member;
}

/** Sends a snapshot to a follower that has such keys and values. Resolves to the number of bytes that it skips. */
async function reusedBytes(prefix: string, filler: string): Promise<number> {
  const leader = await memberWith(10, "k", "v");
  const follower = await memberWith(9, prefix, filler);
  const unsent = await follower.receive(leader, 61);
  expect(stateDigest(follower.machine)).toBe(stateDigest(leader.machine));
  return unsent;
}

test("G10: a follower reuses the segments that equal the leader's", async () => {
  expect(await reusedBytes("k", "v")).toBeGreaterThan(0);
});

test("G10: a follower reuses no segment with other keys or values of the same sizes", async () => {
  expect(await reusedBytes("x", "v")).toBe(0);
  expect(await reusedBytes("k", "x")).toBe(0);
});

test.each([
  ["keys", "size"],
  ["keys", "checksum"],
  ["values", "size"],
  ["values", "checksum"],
] as const)("G10: a follower reuses no segment whose %s file differs only in its %s", async (part, field) => {
  // Real segments differ in several of these numbers at once, so change one number in the lookup.
  const { findIdenticalSegment } = ValueFiles.prototype;
  using lookup = spyOn(ValueFiles.prototype, "findIdenticalSegment");
  lookup.mockImplementation(function (this: ValueFiles, info) {
    return findIdenticalSegment.call(this, {
      ...info,
      [part]: { ...info[part], [field]: info[part][field] + 1 },
    });
  });
  expect(await reusedBytes("k", "v")).toBe(0);
});
