import { entriesOf } from "../../kv/machines.ts";
import { expect, spyOn, test } from "bun:test";
import { crc32 } from "node:zlib";
import * as fc from "fast-check";

import { KvStateMachine } from "../../../../src/engine/kv/state-machine.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import {
  decodeSnapshot,
  encodeSnapshotTrailer,
  encodeSnapshotHeader,
  encodeSection,
  readSnapshotFile,
  type SnapshotPart,
} from "../../../../src/engine/storage/snapshot/snapshot-file.ts";
import { SnapshotFileWriter } from "../../../../src/engine/storage/snapshot/snapshot-writer.ts";
import { onBothFileSystems } from "../fs/both-file-systems.ts";
import { refusal, SPREAD } from "../sample-log.ts";
import { HEADER, sampleMachine, snapshotBytes, writeSnapshot } from "../sample-snapshot.ts";
import { NEWEST_FILE_FORMAT } from "../../../../src/engine/storage/raised-format.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { longTest } from "../../../long-test.ts";

/** Decodes a file that is read in chunks of this size. */
async function decode(bytes: Uint8Array, chunkBytes = bytes.length): Promise<readonly SnapshotPart[]> {
  async function* chunks(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < bytes.length; at += chunkBytes) yield bytes.subarray(at, at + chunkBytes);
  }
  return Array.fromAsync(decodeSnapshot("file", chunks()));
}

/** Returns a file with these lines and the matching last line. */
function fileOf(...lines: readonly Buffer[]): Buffer {
  const body = Buffer.concat(lines);
  return Buffer.concat([body, encodeSnapshotTrailer(lines.length - 1, crc32(body))]);
}

/** Returns a machine whose snapshot of 12 MB is synced several times while it is written. */
function largeMachine(): KvStateMachine {
  const machine = new KvStateMachine(8);
  for (let n = 1; n <= 20_000; n += 1) {
    const value = `${n}`.padEnd(300, "é");
    machine.apply(n, { kind: "put", key: `key ${n}`, value, request: null, routed: null });
  }
  return machine;
}

onBothFileSystems((fresh) => {
  longTest("S5, I1: a snapshot is read back as it was written", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/snapshot`;
    for (const [machine, header] of [
      [sampleMachine(), { ...HEADER, configuration: SPREAD }],
      [largeMachine(), { ...HEADER, position: { index: 20_000, term: 3 } }],
    ] as const) {
      const info = await writeSnapshot(fs, path, machine, header);
      const bytes = (await fs.readFile(path)) ?? new Uint8Array();
      expect(info).toEqual({
        position: header.position,
        totalBytes: bytes.length,
        checksum: crc32(bytes).toString(16).padStart(8, "0"),
      });
      const { state, ...content } = await readSnapshotFile(fs, path);
      const { clusterId, configuration } = header;
      const file = { size: bytes.length, checksum: crc32(bytes) };
      expect(content).toEqual({
        clusterId,
        configuration,
        info,
        segmentList: null,
        fileSizeAndChecksum: file,
      });
      const copy = new KvStateMachine();
      copy.restore(state);
      expect(stateDigest(copy)).toBe(stateDigest(machine));
      expect(entriesOf(copy)).toEqual(entriesOf(machine));
    }
  });

  test("S1, P7: a new snapshot replaces an unfinished one, and abandoning it removes the file", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/snapshot.tmp`;
    await fs.writeFile(path, Buffer.from("left over"));
    const writer = await SnapshotFileWriter.create(fs, path, HEADER);
    await writer.append('{"retryCapacity":4}');
    expect((await refusal(readSnapshotFile(fs, path))).code).toBe("corruption");
    await writer.abandon();
    await writer.abandon();
    expect(await fs.listDirectory(directory)).toEqual([]);
  });

  test("P7, P10: a missing file, an empty file, a directory and another format are refused", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/snapshot`;
    expect((await refusal(readSnapshotFile(fs, path))).message).toBe(`${path}: there is no such file`);
    await fs.writeFile(path, new Uint8Array());
    expect((await refusal(readSnapshotFile(fs, path))).code).toBe("corruption");
    await fs.writeFile(path, Buffer.from(encodeTextRecord(`{"format":${NEWEST_FILE_FORMAT + 1}}`)));
    expect(await refusal(readSnapshotFile(fs, path))).toMatchObject({
      code: "failedPrecondition",
      message: `${path}: has format ${NEWEST_FILE_FORMAT + 1}; this version of raftkv reads format ${NEWEST_FILE_FORMAT}. A newer raftkv wrote it: use that version or a later one`,
    });
    expect((await refusal(readSnapshotFile(fs, directory))).code).toBe("io");
  });
});

test("S5: the result does not depend on the size of the chunks", async () => {
  const bytes = await snapshotBytes();
  const sections = [...sampleMachine().openFrozenView().sections()];
  const expected = [
    { kind: "header", header: HEADER },
    ...sections.map((section) => ({ kind: "section", section })),
  ];
  for (let size = 1; size <= bytes.length; size += 1)
    expect<unknown>(await decode(bytes, size)).toEqual(expected);
});

test("S6: a long line that is read in many small chunks is joined only once", async () => {
  const bytes = fileOf(
    encodeSnapshotHeader(HEADER),
    encodeSection(`{"data":["k","${"v".repeat(8 << 20)}"]}`),
  );
  const concat = spyOn(Buffer, "concat");
  expect(await decode(bytes, 4096)).toHaveLength(2);
  expect(concat.mock.calls.length).toBeLessThan(10);
  concat.mockRestore();
});

test("P4: damage is reported with the byte offset of its line", async () => {
  const bytes = await snapshotBytes();
  const second = bytes.indexOf("\n") + 1;
  expect((await refusal(decode(Buffer.from(bytes).fill(0, second + 20, second + 21)))).message).toStartWith(
    `file: byte ${second}: this line is damaged. `,
  );
  expect((await refusal(decode(bytes.subarray(0, -1)))).message).toContain("the file ends within this line");
  expect((await refusal(decode(Buffer.concat([bytes, bytes])))).message).toContain(
    `byte ${bytes.length}: the file should end here`,
  );
  expect((await refusal(decode(Buffer.alloc(70 << 20, "x"), 1 << 20))).message).toContain("byte 0: ");
  expect((await refusal(decode(fileOf(encodeSection("{}"))))).message).toContain("not the header");
});

test("S5: an incomplete or invalid state is refused even if every checksum is right", async () => {
  const fs = new MemoryDisk().mount();
  for (const sections of [
    [],
    ['{"retryCapacity":4}', '{"data":["a","1","a","2"]}'],
    ['{"data":["a","1"]}'],
  ]) {
    await fs.writeFile("/snapshot", fileOf(encodeSnapshotHeader(HEADER), ...sections.map(encodeSection)));
    expect((await refusal(readSnapshotFile(fs, "/snapshot"))).code).toBe("corruption");
  }
});

test("S5, P4: a snapshot with a part removed, repeated, moved or overwritten is refused", async () => {
  const good = await snapshotBytes();
  const fs = new MemoryDisk().mount();
  const place = fc.nat({ max: good.length });
  const change = fc.constantFrom("cut", "repeat", "move", "overwrite");
  await fc.assert(
    fc.property(place, place, place, change, async (a, b, c, change) => {
      const [from, to] = [Math.min(a, b), Math.max(a, b)];
      const range = good.subarray(from, to);
      const rest = Buffer.concat([good.subarray(0, from), good.subarray(to)]);
      const at = Math.min(c, rest.length);
      const parts = {
        cut: [rest],
        repeat: [good.subarray(0, c), range, good.subarray(c)],
        move: [rest.subarray(0, at), range, rest.subarray(at)],
        overwrite: [good.subarray(0, from), Buffer.alloc(to - from), good.subarray(to)],
      };
      const changed = Buffer.concat(parts[change]);
      fc.pre(!changed.equals(good));
      await fs.writeFile("/snapshot", changed);
      expect((await refusal(readSnapshotFile(fs, "/snapshot"))).code).toBe("corruption");
    }),
    { numRuns: 300 },
  );
});

test("P6: a snapshot that failed on a full disk can be written again when there is space", async () => {
  const size = (await snapshotBytes()).length;
  for (let capacityBytes = 0; capacityBytes < size; capacityBytes += 7) {
    const disk = new MemoryDisk();
    disk.capacityBytes = capacityBytes;
    const fs = disk.mount();
    expect((await refusal(writeSnapshot(fs, "/snapshot"))).code).toBe("diskFull");
    disk.capacityBytes = size;
    await writeSnapshot(fs, "/snapshot");
    expect(disk.usedBytes).toBe(size);
  }
});

test("P2, S2: a finished snapshot survives a power loss", async () => {
  const disk = new MemoryDisk();
  const fs = disk.mount();
  await writeSnapshot(fs, "/snapshot");
  await fs.syncDirectory("/");
  disk.crash();
  expect(await disk.mount().readFile("/snapshot")).toEqual(new Uint8Array(await snapshotBytes()));
});

test("P5: a sync that fails is an io error, even if the error says that the disk is full", async () => {
  const fs = new MemoryDisk().mount(({ name }) =>
    name === "append.sync" ? { kind: "refuse", message: "ENOSPC: no space left on device" } : null,
  );
  expect((await refusal(writeSnapshot(fs, "/snapshot"))).code).toBe("io");
});

test("S5: intact lines that are missing, repeated or swapped are refused", async () => {
  const [header, a, b] = [encodeSnapshotHeader(HEADER), encodeSection("[1]"), encodeSection("[2]")];
  const end = encodeSnapshotTrailer(2, crc32(Buffer.concat([header, a, b])));
  for (const lines of [[a], [a, a, b], [b, a]]) {
    await expect(decode(Buffer.concat([header, ...lines, end]))).rejects.toThrow(
      "missing, repeated or swapped",
    );
  }
});

test("P4: a line is damaged if only the space after its checksum is", async () => {
  const line = Buffer.from(encodeSection("[1]").toString().replace(" ", "!"));
  await expect(decode(fileOf(encodeSnapshotHeader(HEADER), line))).rejects.toThrow("this line is damaged");
});

test("P4: a line without content, and one of more than 64 MiB, are refused", async () => {
  await expect(decode(fileOf(encodeSnapshotHeader(HEADER), encodeTextRecord("")))).rejects.toThrow("damaged");
  await expect(decode(Buffer.alloc(2 ** 26 + 1))).rejects.toThrow("this line has more than");
});

test("S5: a header is refused if it is not JSON, or if its members are not in ascending order", async () => {
  const headers = [
    [1, 1],
    [0, 2, 1],
  ].map((ids) =>
    encodeSnapshotHeader({ ...HEADER, configuration: ids.map((id) => ({ id, address: "", voter: true })) }),
  );
  for (const header of [encodeTextRecord("{"), ...headers])
    await expect(decode(fileOf(header))).rejects.toThrow("not the header");
});

test("S5: a complete state is refused with a wrong section after it, or without the last line", async () => {
  const fs = new MemoryDisk().mount();
  const lines = [
    encodeSnapshotHeader(HEADER),
    ...Array.from(sampleMachine().openFrozenView().sections(), encodeSection),
  ];
  await fs.writeFile("/snapshot", fileOf(...lines, encodeSection("[]")));
  await expect(readSnapshotFile(fs, "/snapshot")).rejects.toThrow("not a section");
  await expect(decode(Buffer.concat(lines))).rejects.toThrow("cut short");
});
