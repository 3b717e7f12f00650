import { expect, test } from "bun:test";
import { crc32 } from "node:zlib";
import { ReadBackVerifier } from "../../../../src/engine/storage/retention/read-back.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";

test("a growing segment is read back only as far as each checkpoint covers it", async () => {
  const fs = new MemoryDisk().mount();
  const bytes = Buffer.from("first second third");
  await fs.writeFile("/values", bytes);
  const verifier = new ReadBackVerifier(fs, () => false);
  for (const size of [5, 12]) {
    const files = [{ path: "/values", sizeAndChecksum: { size, checksum: crc32(bytes.subarray(0, size)) } }];
    expect([await verifier.continueVerifying(files), await verifier.continueVerifying(files)]).toEqual([
      false,
      true,
    ]);
  }
});
