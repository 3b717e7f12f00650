import assert from "node:assert/strict";
import { encodeWrite } from "../../../src/engine/kv/commands/write-codec.ts";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { bytes } from "../../conformance/any-etcd/etcd-api.ts";
import type { UpgradeOperator } from "./operator.ts";

/** Makes the kinds of writes that the workload lacks at member `n`, which must get each of them to its leader. */
export async function writeOtherKinds(cluster: UpgradeOperator, n: number): Promise<void> {
  await cluster.call(n, "Auth/UserAdd", { name: "late", password: "first" });
  await cluster.call(n, "Auth/UserChangePassword", { name: "late", password: "second" });
  await cluster.call(0, "Auth/Authenticate", { name: "late", password: "second" });
  await assert.rejects(cluster.call(n, "Auth/UserAdd", { name: "late" }), /user name already exists/);
  await assert.rejects(cluster.call(n, "Lease/LeaseRevoke", { ID: 1 }), /requested lease not found/);

  const address = new URL(cluster.members.peerUrl(n)).host;
  const native = new RpcClient(
    "FrontEnd",
    address,
    ANONYMOUS_PLAINTEXT_DIALER.withCredentials(() => [["token", cluster.token]]),
  );
  try {
    const put = { key: Buffer.from("other/a"), value: Buffer.from("ü"), clientId: 1, requestId: 1 };
    assert.equal((await native.call("Put", put, 5000)).error, "");
    const writes = [encodeWrite({ key: "other/b", value: "" })];
    assert.equal((await native.call("PutMany", { writes }, 5000)).error, "");
  } finally {
    native.close();
  }
  const txn = { success: [{ request_put: { key: bytes("other/c") } }] };
  assert.equal((await cluster.call(n, "KV/Txn", txn)).succeeded, true);
  const range = { key: bytes("other/"), range_end: bytes("other0") };
  assert.equal((await cluster.call(n, "KV/Range", range)).count, "3");
  await cluster.call(n, "KV/DeleteRange", range);
  assert.equal((await cluster.call(n, "KV/Range", range)).count, "0");
}
