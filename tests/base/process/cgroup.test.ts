import { expect, test } from "bun:test";
import { cgroupMemoryLimitBytes, hardMemoryLimits } from "../../../src/base/process/cgroup.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";

test.each<[string, string, Record<string, string>, number]>([
  ["version 2, in a parent", "0::/a/b\n", { "a/b/memory.max": "max\n", "a/memory.max": "500\n" }, 500],
  [
    "version 1, in a container",
    "5:cpu:/x\n4:memory:/docker/1\n",
    { "memory/memory.limit_in_bytes": "700\n" },
    700,
  ],
  ["memory.high", "0::/a\n", { "a/memory.max": "500\n", "a/memory.high": "400\n" }, 400],
  ["none", "0::/\n", { "memory.max": "max\n" }, Infinity],
])("the memory limit of a cgroup: %s", async (_, groups, files, bytes) => {
  await using root = await temporaryDirectory();
  await Bun.write(`${root.path}/proc/self/cgroup`, groups);
  for (const [name, text] of Object.entries(files))
    await Bun.write(`${root.path}/sys/fs/cgroup/${name}`, text);
  expect(cgroupMemoryLimitBytes(root.path)).toBe(bytes);
});

const V1 = {
  "memory/memory.limit_in_bytes": "700\n",
  "memory/memory.stat":
    "cache 400\nrss 1\nshmem 2\ntotal_cache 400\ntotal_rss 100\ntotal_rss_huge 7\ntotal_shmem 50\n",
};
const V2 = { "a/memory.max": "500\n", "a/memory.stat": "anon 100\nfile 300\nshmem 50\nanon_thp 7\n" };

test.each([
  ["version 1", V1, 0, [550]],
  ["version 2", V2, 0, [350]],
  ["version 1, with swap", V1, 1024, []],
  ["version 2, with swap", { ...V2, "a/memory.swap.max": "max\n" }, 1024, []],
  ["version 1, swap forbidden", { ...V1, "memory/memory.memsw.limit_in_bytes": "700\n" }, 1024, [550]],
  ["version 2, swap forbidden", { ...V2, "a/memory.swap.max": "0\n" }, 1024, [350]],
  ["version 1, no limit", { ...V1, "memory/memory.limit_in_bytes": "9223372036854771712\n" }, 0, []],
  ["version 2, only throttled", { ...V2, "a/memory.max": "max\n", "a/memory.high": "400\n" }, 0, []],
])("the memory that is free before the kernel kills: %s", async (_, files, swapKibibytes, free) => {
  await using root = await temporaryDirectory();
  await Bun.write(`${root.path}/proc/self/cgroup`, "4:memory:/docker/1\n0::/a/b\n");
  await Bun.write(`${root.path}/proc/meminfo`, `MemTotal: 8000 kB\nSwapTotal:   ${swapKibibytes} kB\n`);
  for (const [name, text] of Object.entries(files))
    await Bun.write(`${root.path}/sys/fs/cgroup/${name}`, text);
  expect(hardMemoryLimits(root.path).map((limit) => limit.freeBytes())).toEqual(free);
});
