import { expect, test } from "bun:test";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { readClusterRecord, writeClusterRecord } from "../../../src/frontend/supervisor/cluster-record.ts";

const MEMBER = { id: 4, address: "10.0.0.5:9001", voter: false } as const;
const RECORD = {
  state: "started",
  clusterId: "c",
  members: [...initialConfiguration([0, 1]), MEMBER],
} as const;
const FILE = { format: 1, ...RECORD } as const;

async function recordOf(text: string) {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  await fs.writeFile("/state/cluster.json", Buffer.from(text));
  return readClusterRecord(fs, "/state");
}

test("a record is read back as it was written", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  expect(await readClusterRecord(fs, "/state")).toBeNull();
  await writeClusterRecord(fs, "/state", RECORD);
  expect(await readClusterRecord(fs, "/state")).toEqual(RECORD);
  expect(await fs.listDirectory("/state")).toEqual(["cluster.json"]);
  const bytes = await fs.readFile("/state/cluster.json");
  expect(JSON.parse(Buffer.from(bytes ?? []).toString())).toEqual(FILE);
});

test.each([
  ["an empty file", ""],
  ["garbage", "\0\0\0"],
  ["JSON of another shape", "[]"],
  ["a torn record", '{"format":1,"state":"started","clus'],
  ["an unknown field", JSON.stringify({ ...FILE, more: true })],
  ["a record without members", JSON.stringify({ ...FILE, members: [] })],
  ["a record with a duplicate member", JSON.stringify({ ...FILE, members: [MEMBER, MEMBER] })],
])("P7: %s is an error, not an absent record", async (_, text) => {
  const error: unknown = await recordOf(text).catch((reason: unknown) => reason);
  expect(error).toMatchObject({ code: "corruption" });
  expect(String(error)).toMatch(/^RaftKvError: \/state\/cluster\.json is not a record of a cluster[^\n]*$/);
});

test("P10: a record of a newer format is refused as newer", async () => {
  const error: unknown = await recordOf(JSON.stringify({ format: 2 })).catch((reason: unknown) => reason);
  expect(error).toMatchObject({
    code: "failedPrecondition",
    message: expect.stringContaining("newer raftkv"),
  });
});
