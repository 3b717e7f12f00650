import { expect } from "bun:test";
import { Random } from "../../../src/base/random.ts";
import { Deployment } from "../../harness/deployment.ts";
import { builtWith } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const IDS = [0, 1, 2];

longTest("members of both compilers agree on their hashes, and open each other's files", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const random = new Random(1);
  const key = () => btoa(`k${random.int(0, 200)}`);
  const value = () => Uint8Array.from({ length: random.int(0, 3000) }, () => random.int(0, 255)).toBase64();
  const write = (n: number) =>
    cluster.call(n, "kv/txn", {
      compare: [{ key: key(), target: "VALUE", result: "LESS", value: value() }],
      success: [{ request_delete_range: { key: key() } }],
      failure: [{ request_put: { key: key(), value: value() } }],
    });

  for (const compilers of [
    ["aot", "jit", "aot"],
    ["jit", "aot", "jit"],
  ] as const) {
    const programs = compilers.map(builtWith);
    await Promise.all(
      programs.map((program, n) =>
        cluster.start(n, { program, peers: IDS, flags: ["--snapshot-count=500"] }),
      ),
    );
    for (let round = 0; round < 400; round++) await Promise.all(IDS.map(write));
    const hashes = new Set();
    for (const n of IDS) {
      await cluster.hasCaughtUp(n, IDS.length);
      const { hash, header } = (await cluster.call(n, "maintenance/hashkv", {})) as {
        hash: number;
        header: { revision: string };
      };
      expect(hash).toBeNumber();
      expect(Number(header.revision)).toBeGreaterThan(500);
      hashes.add(`${hash} at ${header.revision}`);
    }
    expect([...hashes]).toHaveLength(1);
    // On a busy machine, it warns of pauses for some seconds after the writes.
    await waitFor("check passes", async () => {
      expect(await cluster.run("check", "--address", cluster.clientAddress(0))).toMatchObject({ code: 0 });
      return true;
    });
    await cluster.kill(IDS);
  }
});
