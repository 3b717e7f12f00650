/** Writes with answers of 30 MB. */
import { expect } from "bun:test";
import { readFileSync } from "node:fs";
import { bytes, EtcdApi, failure, prefix } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { longTest } from "../../long-test.ts";

const MEMORY_BYTES = 256 * 1024 ** 2;
/** The last answer of a batch waits for more than 1 GB of others. This test is about memory, not speed. */
const BATCH_TIMEOUT_MS = 240_000;
const IDS = [0, 1, 2];
const KEYS = Array.from({ length: 30 }, (_, n) => bytes(`k${n}`));

/** Returns the highest resident size of a process, without the pages of files, which the kernel can drop. */
function peakBytes(pid: number): number {
  const status = readFileSync(`/proc/${pid}/status`, "utf8");
  const field = (name: string): number => 1024 * Number(new RegExp(`${name}:\\s*(\\d+)`).exec(status)?.[1]);
  return field("VmHWM") - field("RssFile");
}

longTest("transactions that write and read 30 MB fit into 256 MiB, also at a restart", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  const checkMemory = async (): Promise<void> => {
    for (const n of IDS) {
      await members.hasCaughtUp(n, IDS.length);
      expect(peakBytes(members.process(n).pid)).toBeLessThan(MEMORY_BYTES);
    }
  };
  await members.bootstrap(IDS);
  const follower = new EtcdApi(members.clientAddress(((await members.leader(IDS)).id + 1) % IDS.length));
  members.defer(() => follower.close());
  for (const key of KEYS) await follower.call("KV/Put", { key, value: Buffer.alloc(1_000_000, "v") });
  const atOnce = (length: number, success: readonly object[]): Promise<string[]> =>
    Promise.all(
      Array.from({ length }, () =>
        failure(follower.call("KV/Txn", { success }, { timeoutMs: BATCH_TIMEOUT_MS })),
      ),
    );

  const outcomes = await atOnce(40, [{ request_put: { key: bytes("w") } }, { request_range: prefix("k") }]);
  expect(new Set(outcomes)).toEqual(new Set(["it succeeded"]));
  // Each of these also writes 30 MB. On a slow disk, the last ones take effect after their timeout.
  const keeping = KEYS.map((key) => ({ request_put: { key, ignore_value: true, prev_kv: true } }));
  for (const outcome of await atOnce(16, keeping)) expect(outcome).toMatch(/it succeeded|request timed out/);
  await checkMemory();

  await members.kill(IDS);
  await members.bootstrap(IDS);
  await checkMemory();
  for (const n of IDS)
    expect(await members.call(n, "kv/range", { key: btoa("w") })).toMatchObject({ kvs: [{ version: "40" }] });
});
