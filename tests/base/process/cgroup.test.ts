import { expect, test } from "bun:test";
import {
  cgroupMemoryLimitBytes,
  hardMemoryLimits,
  socketBufferMeter,
} from "../../../src/base/process/cgroup.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";

test.each<[string, string, Record<string, string>, number]>([
  ["version 2, in a parent", "0::/a/b\n", { "a/b/memory.max": "max\n", "a/memory.max": "500\n" }, 500],
  [
    "version 1, in a container",
    "5:cpu:/x\n4:memory:/docker/1\n",
    { "memory/memory.limit_in_bytes": "700\n" },
    700,
  ],
  [
    "version 1, in a parent that the container cannot see",
    "4:memory:/ecs/task/1\n",
    {
      "memory/memory.limit_in_bytes": "9223372036854771712\n",
      "memory/memory.stat": "rss 1\nhierarchical_memory_limit 600\n",
    },
    600,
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

const USE_OF_V1 =
  "cache 400\nrss 1\nshmem 2\ntotal_cache 400\ntotal_rss 100\ntotal_rss_huge 7\ntotal_shmem 50\n";
const v1 = (more = "", limit = "700") => ({
  "memory/memory.stat": `hierarchical_memory_limit ${limit}\n${USE_OF_V1}${more}`,
});
const V2 = { "a/memory.max": "500\n", "a/memory.stat": "anon 100\nfile 300\nshmem 50\nanon_thp 7\n" };

test.each<[string, Record<string, string>, number, number[]]>([
  ["version 1", v1(), 0, [550]],
  ["version 2", V2, 0, [350]],
  ["version 2, with sockets", { ...V2, "a/memory.stat": "anon 100\nsock 300\n" }, 0, [100]],
  ["version 1, with swap", v1(), 1, [1574]],
  ["version 2, with swap", { ...V2, "a/memory.swap.max": "max\n" }, 1, [1374]],
  ["version 1, limited swap", v1("hierarchical_memsw_limit 1400\ntotal_swap 600\n"), 1024, [650]],
  [
    "version 2, limited swap",
    { ...V2, "a/memory.swap.max": "500\n", "a/memory.swap.current": "400\n" },
    1024,
    [450],
  ],
  ["version 1, swap forbidden", v1("hierarchical_memsw_limit 700\n"), 1024, [550]],
  ["version 1, swappiness 0", { ...v1(), "memory/memory.swappiness": "0\n" }, 1024, [550]],
  ["version 2, swap forbidden", { ...V2, "a/memory.swap.max": "0\n" }, 1024, [350]],
  ["version 1, no limit", v1("", "9223372036854771712"), 0, []],
  ["version 2, only throttled", { ...V2, "a/memory.max": "max\n", "a/memory.high": "400\n" }, 0, []],
])("the memory that is free before the kernel kills: %s", async (_, files, swapKibibytes, free) => {
  await using root = await temporaryDirectory();
  await Bun.write(`${root.path}/proc/self/cgroup`, "4:memory:/docker/1\n0::/a/b\n");
  await Bun.write(`${root.path}/proc/meminfo`, `MemTotal: 8000 kB\nSwapFree:   ${swapKibibytes} kB\n`);
  for (const [name, text] of Object.entries(files))
    await Bun.write(`${root.path}/sys/fs/cgroup/${name}`, text);
  expect(hardMemoryLimits(root.path).map((limit) => limit.freeBytes())).toEqual(free);
});

test.each([
  ["of the lowest limit", { "a/memory.max": "500\n", "a/b/memory.max": "900\n" }, 30],
  ["of no cgroup without a limit", { "a/memory.max": "max\n" }, 0],
])("the socket buffers %s count", async (_, limits, bytes) => {
  await using root = await temporaryDirectory();
  await Bun.write(`${root.path}/proc/self/cgroup`, "0::/a/b\n");
  const files = { ...limits, "a/memory.stat": "anon 1\nsock 30\n", "a/b/memory.stat": "anon 1\nsock 20\n" };
  for (const [name, text] of Object.entries(files))
    await Bun.write(`${root.path}/sys/fs/cgroup/${name}`, text);
  expect(socketBufferMeter(root.path)()).toBe(bytes);
});
