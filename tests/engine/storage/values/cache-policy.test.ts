import { expect, spyOn, test } from "bun:test";
import { DEFAULT_STORE_TUNING } from "../../../../src/engine/kv/store/tuning.ts";
import { KeyValueSegment } from "../../../../src/engine/kv/store/value-segment.ts";
import type { CacheHint } from "../../../../src/engine/storage/fs/file-system.ts";
import {
  CACHED_BYTES_AFTER_READ,
  ValueCachePolicy,
} from "../../../../src/engine/storage/values/cache-policy.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { longTest } from "../../../long-test.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { Member, RAISE } from "../sample-member.ts";

const MIB = 1024 * 1024;

test.each([
  [4096, "mayBeRead"],
  [100_000, "rarelyRead"],
] as const)("after a long time without reads, values of %d bytes are %s", (valueBytes, hint) => {
  const segment = new KeyValueSegment(false);
  segment.values.appendZeroCopy(Buffer.alloc(valueBytes), 0);
  segment.addRecord(1, valueBytes);
  const policy = new ValueCachePolicy();
  expect(policy.recordAppend(segment, [Buffer.alloc(CACHED_BYTES_AFTER_READ)])).toBe("mayBeRead");
  expect(policy.recordAppend(segment, [Buffer.alloc(valueBytes)])).toBe(hint);
});

longTest("a member's large values bypass the page cache only until one is read", async () => {
  const fs = new MemoryDisk().mount();
  const hints: (CacheHint | undefined)[] = [];
  const openAppend = fs.openAppend.bind(fs);
  spyOn(fs, "openAppend").mockImplementation(async (path, paddingBytes) => {
    const file = await openAppend(path, paddingBytes);
    const { append } = file;
    file.append = (data, hint) => {
      if (path.endsWith(".values")) hints.push(hint);
      return append(data, hint);
    };
    return file;
  });
  const member = await Member.create(fs, DEFAULT_STORE_TUNING);
  await member.write(RAISE);
  await member.write(putMany([["first", "v".repeat(MIB)]]));
  const put = async (): Promise<CacheHint | undefined> => {
    await member.write(putMany([["key", "v".repeat(MIB)]]));
    await member.tidy(0);
    return hints.at(-1);
  };
  for (let bytes = 0; bytes < CACHED_BYTES_AFTER_READ; bytes += MIB) expect(await put()).toBe("mayBeRead");
  expect(await put()).toBe("rarelyRead");
  expect(member.machine.get("first")).toHaveLength(MIB);
  expect(await put()).toBe("mayBeRead");
});
