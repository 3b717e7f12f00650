/** Calls that release 0.8 does not know, in a cluster that still has its members or its frontend. */
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const peers = [0, 1, 2];
const key = btoa("twice");
const PUT_THEN_DELETE = {
  success: [{ request_put: { key } }, { request_delete_range: { key } }].map((each) => ({
    request_txn: { success: [each] },
  })),
};

async function post(address: string, path: string, body: object): Promise<Record<string, unknown>> {
  const response = await fetch(`http://${address}/v3/${path}`, {
    method: "POST",
    body: JSON.stringify(body),
  });
  return { status: response.status, ...((await response.json()) as object) };
}

longTest("V1: members and a frontend of 0.8 misread no cursor, condition or transaction", async () => {
  const old = earlierRelease("9f757db6");
  await using cluster = await Deployment.create({ settings: PATIENT });
  await cluster.bootstrap(peers, { program: old });
  const upgrade = async (id: number): Promise<void> => {
    await cluster.stop([id]);
    await cluster.start(id, { program: EXECUTABLE });
    await waitFor("the member serves", () => cluster.call(id, "kv/put", { key: btoa(`k/${id}`) }));
  };
  await cluster.leader(3);
  await upgrade(0);
  const [present, former] = [cluster.clientAddress(0), cluster.clientAddress(1)];

  const put = { key: "k/1", value: "", ifRevision: 0, ttl: 3600 };
  expect(await post(present, "raftkv/Put", put)).toMatchObject({ status: 200 });
  expect(await post(present, "raftkv/Put", put)).toMatchObject({ status: 409 });
  expect(await post(former, "raftkv/Put", put)).toMatchObject({ status: 400 });
  const page = (address: string, cursor: unknown = "") => post(address, "raftkv/List", { limit: 1, cursor });
  expect(await page(former, (await page(present))["cursor"])).toMatchObject({ code: "INVALID_ARGUMENT" });
  expect(await page(present, (await page(former))["cursor"])).toMatchObject({ entries: [{ key: "k/1" }] });
  expect(await post(present, "kv/txn", PUT_THEN_DELETE)).toMatchObject({
    message: expect.stringMatching(
      /^etcdserver: duplicate key given in txn request: .*raftkv upgrade finish/,
    ),
  });

  await upgrade(1);
  await upgrade(2);
  await waitFor("the upgrade is finished", () => cluster.call(0, "raftkv/FinishUpgrade"));
  await waitFor("the cluster accepts the transaction", () => cluster.call(0, "kv/txn", PUT_THEN_DELETE));
  cluster.spawn("frontend", [old, "--servers", cluster.address(0)]);
  const { cursor } = await waitFor("the frontend serves", async () => {
    const first = await page(cluster.frontendAddress);
    return first["status"] === 200 && first;
  });
  expect(await page(cluster.frontendAddress, cursor)).toMatchObject({ entries: [{ key: "k/1" }] });
});
