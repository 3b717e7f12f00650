/** A nightly backup reaches a member that has no leader. */
import { join } from "node:path";
import { expect } from "bun:test";
import { EtcdApi } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

longTest(
  "a member that has lost its leader, or was down and is alone, replaces no newer backup",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const [peers, file] = [[0, 1, 2], join(cluster.directory, "backup")];
    const save = (n: number, ...flags: string[]) =>
      cluster.run("snapshot", "save", file, "--address", cluster.clientAddress(n), ...flags);
    const saveAsEtcdctl = (n: number): Promise<unknown> => {
      const client = new EtcdApi(cluster.clientAddress(n));
      return client.snapshot().finally(() => client.close());
    };
    await cluster.bootstrap(peers);
    await cluster.stop([0]);
    await waitFor("a write", () => cluster.call(1, "kv/put", { key: btoa("newer") }));
    expect(await save(1)).toMatchObject({ code: 0 });
    const newer = await Bun.file(file).bytes();
    await cluster.kill([2]);
    await expect(saveAsEtcdctl(1)).rejects.toThrow("--consistency local");
    await cluster.kill([1]);

    cluster.launch(0, { peers });
    await waitFor("m0 answers", () => cluster.status(0));
    const [refusal] = await Promise.all([
      save(0, "--timeout", "2"),
      expect(saveAsEtcdctl(0)).rejects.toThrow("--consistency local"),
    ]);
    expect(refusal).toMatchObject({ code: 3, stderr: expect.stringContaining("--consistency local") });
    expect(await Bun.file(file).bytes()).toEqual(newer);
    expect(await save(0, "--consistency", "local")).toMatchObject({ code: 0 });
  },
);
