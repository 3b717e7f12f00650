import { expect, test } from "bun:test";
import { createHistogram } from "node:perf_hooks";
import { benchJson } from "../../../src/cli/commands/bench/report.ts";
import { legacyBenchJsonFields } from "../../../src/cli/legacy/bench-fields.ts";
import type { BenchResult } from "../../../src/cli/commands/bench/run.ts";
import { withLegacySimulationFields } from "../../../src/cli/legacy/swarm.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { logFileName } from "../../../src/engine/storage/server-files.ts";
import { checksumText } from "../../../src/engine/storage/text-record.ts";
import { writeInspectedServer } from "../../engine/storage/recovery/inspected-server.ts";
import { IDENTITY } from "../../engine/storage/sample-log.ts";
import { runCommand } from "../command-answer.ts";
import { temporaryDirectory } from "../temporary-directory.ts";
import { longTest } from "../../long-test.ts";

const printed = (json: unknown): unknown => JSON.parse(JSON.stringify(json));
const inspect = async (path: string): Promise<unknown> =>
  printed((await runCommand(["inspect", path, "--json"])).output.json);

longTest("inspect has the fields of d319305", async () => {
  await using directory = await temporaryDirectory();
  await writeInspectedServer(new OsFileSystem(), directory.path);
  const server = `${directory.path}/server_${IDENTITY.serverId}`;
  const [stranger, innerStranger, leftOver] = [
    `${directory.path}/a`,
    `${server}/b`,
    `${server}/snapshot-9.jsonl.part`,
  ];
  for (const path of [stranger, innerStranger, leftOver]) await Bun.write(path, "");
  const snapshot = Bun.file(`${server}/snapshot-5.jsonl`);
  const snapshotFields = {
    kind: "snapshot",
    bytes: snapshot.size,
    clusterId: IDENTITY.clusterId,
    members: IDENTITY.members,
    checksum: checksumText(Bun.hash.crc32(await snapshot.bytes())),
  };
  const segment = { kind: "segment", previousTerm: 2, lastTerm: 3, sealed: false, tornBytes: 0 };
  const files = [snapshotFields, segment].map((file) => expect.objectContaining(file));
  const json = await inspect(directory.path);
  expect(json).toHaveProperty("servers.0.files.0.state.hardState.abstainsThrough", 0);
  expect(json).toMatchObject({
    strangers: [stranger],
    servers: [
      {
        strangers: [innerStranger],
        leftOvers: [leftOver],
        files: expect.arrayContaining(files),
      },
    ],
  });
  expect(await inspect(`${server}/snapshot-5.jsonl`)).toMatchObject(snapshotFields);
  expect(await inspect(`${server}/${logFileName(6)}`)).not.toHaveProperty("kind");
  expect(await inspect(stranger)).toMatchObject({ kind: "snapshot", bytes: 0, keys: null, checksum: null });
});

test("bench has the buckets and the rate of d319305", () => {
  const all = createHistogram();
  for (const us of [7, 7, 7, 7, 7, 255, 256, 257, 7039, 7040]) all.record(us);
  const latencies = {
    allLatenciesUs: all,
    putLatenciesUs: all,
    getLatenciesUs: createHistogram(),
    readHitCount: 0,
    longestLagMs: 3,
    unsent: 2,
    inFlightAtInterruption: { calls: 0, longestMs: 0 },
  };
  const result = { ...latencies, seconds: 2, answered: 10, errors: new Map(), elections: 0, cpuShare: 0 };
  const buckets = [
    [7, 5],
    [255, 1],
    [257, 2],
    [7039, 1],
    [7071, 1],
  ].map(([upToUs, count]) => ({ upToUs, count }));
  expect(
    printed({ ...benchJson(result satisfies BenchResult), ...legacyBenchJsonFields(result, 6) }),
  ).toMatchObject({
    latency: { all: { buckets }, gets: null },
    rate: { askedPerSecond: 6, achievedPerSecond: 5, longestLagMs: 3, unsent: 2 },
  });
});

test("simulate has the names of d319305, also for runs that failed", () => {
  const smaller = { settings: { faults: ["crashPoint"] } } as const;
  const json = { faults: { clockDrift: 2 }, violation: { settings: { batchShare: 0 }, smaller } };
  expect(printed(withLegacySimulationFields(json))).toEqual({
    faults: { clockDrift: 2, clockSkew: 2 },
    violation: {
      settings: { batchShare: 0 },
      swarm: { batches: 0 },
      smaller: { ...smaller, swarm: { strikes: ["ambush"] } },
    },
  });
});
