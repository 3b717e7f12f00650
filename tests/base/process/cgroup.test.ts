import { expect, test } from "bun:test";
import { cgroupMemoryLimitBytes } from "../../../src/base/process/cgroup.ts";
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
