/** Copies of running members, taken with the system's tools under writes. */
import { $ } from "bun";
import { expect } from "bun:test";
import { Deployment } from "../../../harness/deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";

const FLAGS = ["--snapshot-count=50"];
/** Each copies the directory $1 into $2. */
const CP = 'cp -r "$1/." "$2"';
const TAR = 'tar -C "$1" -c . | tar -C "$2" -x';
const ALL_KEYS = { key: "AA==", range_end: "AA==", keys_only: true };

/** Resolves to the keys that were acknowledged before the copies began. All members are killed then. */
async function copyUnderWrites(
  cluster: Deployment,
  members: readonly number[],
  tool: string,
): Promise<string[]> {
  const keys: string[] = [];
  const stop = new AbortController();
  const writers = [0, 1, 2, 3].map(async (writer) => {
    for (let count = 0; !stop.signal.aborted; count++) {
      const key = btoa(`${writer}-${count}`);
      await cluster.call(0, "kv/put", { key, value: btoa("v".repeat(2000)) }).then(
        () => keys.push(key),
        () => Bun.sleep(50),
      );
    }
  });
  const writeMore = (count: number = keys.length + 120) => waitFor("writes", () => keys.length >= count);
  await writeMore();
  const before = [...keys];
  const directories = members.map((n) => cluster.dataDirectory(n));
  // The tools report temporary files that vanish.
  for (const data of directories)
    await $`mkdir ${data}.copy; sh -c ${tool} sh ${data} ${data}.copy`.nothrow().quiet();
  await writeMore();
  // However fast the tool was, these files are from after further checkpoints.
  const late = 'cd "$1"; for file in server_?.json server_?/synced-end; do cat $file > "$1.copy/$file"; done';
  for (const data of directories) await $`sh -c ${late} sh ${data}`;
  stop.abort();
  await Promise.all(writers);
  await cluster.kill(members);
  return before;
}

async function expectKeys(cluster: Deployment, n: number, keys: readonly string[]): Promise<void> {
  const { kvs = [] } = await waitFor(`m${n} serves`, () => cluster.call(n, "kv/range", ALL_KEYS));
  expect(new Set(keys).difference(new Set(kvs.map(({ key }) => key)))).toEqual(new Set());
}

for (const [what, peers, tool, isInPlace] of [
  ["a single member starts from a copy by tar", [0], TAR, false],
  ["a single member starts from a copy over its old files", [0], CP, true],
  ["three copies by cp elect", [0, 1, 2], CP, false],
] as const) {
  longTest(`P20: ${what}`, async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(peers, { flags: FLAGS });
    const keys = await copyUnderWrites(cluster, peers, tool);
    for (const data of peers.map((n) => cluster.dataDirectory(n))) {
      if (!isInPlace) await $`rm -r ${data}; mkdir ${data}`;
      await $`sh -c ${tool} sh ${data}.copy ${data}`;
    }
    await cluster.bootstrap(peers, { flags: FLAGS });
    for (const n of peers) {
      await expectKeys(cluster, n, keys);
      expect(cluster.process(n).output()).toContain("the files of this member are a copy");
      if (!isInPlace) expect(cluster.process(n).output()).toContain("the log of this copy lacks entries");
      expect(cluster.process(n).output()).not.toContain("has lost its end: this member");
    }
    const events = await cluster.run("events", "--json", "--address", cluster.clientAddress(0));
    expect(events.stdout).toContain("startedFromCopy");
  });
}

longTest("P20: two complete copies elect while the third member is down", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const [peers, copied] = [
    [0, 1, 2],
    [0, 1],
  ];
  await cluster.bootstrap(peers);
  const key = btoa("key");
  await waitFor("a put", () => cluster.call(0, "kv/put", { key }));
  for (const n of peers) await expectKeys(cluster, n, [key]);
  await cluster.kill(peers);
  for (const data of copied.map((n) => cluster.dataDirectory(n)))
    await $`mv ${data} ${data}.old; mkdir ${data}; sh -c ${CP} sh ${data}.old ${data}`;
  await Promise.all(copied.map((n) => cluster.start(n, { peers })));
  for (const n of copied) {
    await expectKeys(cluster, n, [key]);
    expect(cluster.process(n).output()).toContain("the files of this member are a copy");
  }
});
