/** A deletion whose tombstones take the index over its limit, so that the member compacts it at once. */
import { expect } from "bun:test";
import { bytes, EtcdApi, failure, prefix, type WatchResponse } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const KEYS = 20_000;
const KEYS_PER_TXN = 100;
const WATCHERS = 4;
const VALUE = Buffer.alloc(200, "v");
const PATIENTLY = { timeoutMs: 240_000 };

longTest(
  "W7: the caller and the watchers of a deletion that overfills the index get all previous values",
  async () => {
    await using members = await Deployment.create({ settings: "[Limits]\nmax_index_bytes = 2330000" });
    await members.bootstrap([0]);
    await members.leader([0]);
    const client = new EtcdApi(members.clientAddress(0));
    members.defer(() => client.close());
    for (let first = 0; first < KEYS; first += KEYS_PER_TXN) {
      const success = Array.from({ length: KEYS_PER_TXN }, (_, n) => ({
        request_put: { key: bytes(`/k/${first + n}`), value: VALUE },
      }));
      await client.call("KV/Txn", { success }, PATIENTLY);
    }
    const watches = Array.from({ length: WATCHERS }, () => client.stream<WatchResponse>("Watch/Watch"));
    for (const watch of watches) {
      watch.send({ create_request: { ...prefix("/k/"), prev_kv: true } });
      await watch.next();
    }

    const [deletion, ...responses] = await Promise.all([
      client.call("KV/DeleteRange", { ...prefix("/k/"), prev_kv: true }, PATIENTLY),
      ...watches.map((watch) => watch.next()),
    ]);

    expect(deletion).toHaveProperty("prev_kvs.length", KEYS);
    for (const { events } of responses)
      expect(events.filter(({ prev_kv }) => prev_kv !== null).length).toBe(KEYS);
    const before = { key: bytes("/k/0"), revision: Number(deletion.header.revision) - 1 };
    await waitFor("the deletion is compacted", async () =>
      (await failure(client.call("KV/Range", before))).includes("compacted"),
    );
  },
);
