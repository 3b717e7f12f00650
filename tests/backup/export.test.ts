import { expect, test } from "bun:test";
import { tmpdir } from "node:os";
import { exportSnapshotAsJsonLines } from "../../src/backup/export.ts";
import { MemoryDisk } from "../../src/sim/world/memory-file-system.ts";
import { SnapshotFileWriter } from "../../src/engine/storage/snapshot/snapshot-writer.ts";
import { HEADER } from "../engine/storage/sample-snapshot.ts";

test("S5: a snapshot without keys is refused if its state is not complete", async () => {
  const fs = new MemoryDisk().mount();
  const writer = await SnapshotFileWriter.create(fs, "/snapshot", HEADER);
  await writer.append('{"retryCapacity":5}');
  await writer.finish();
  const chunks = new Response(await fs.readFile("/snapshot")).body ?? [];
  const lines = Array.fromAsync(exportSnapshotAsJsonLines(chunks as AsyncIterable<Uint8Array>, tmpdir()));
  expect(await lines.catch((error: unknown) => String(error))).toContain("the state is not complete");
});
