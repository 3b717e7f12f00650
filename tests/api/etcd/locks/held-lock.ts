import { bytes, prefix } from "../../../conformance/any-etcd/etcd-api.ts";
import { SimEtcdApi } from "../../../frontend/simulated-cluster.ts";

/** The request of a call that has to wait after `holdLock`. Its key is "lock/2". */
export const WAITER = { name: bytes("lock"), lease: 2 };

/** Grants the leases 1 and 2, and takes the lock with lease 1. Returns the client. */
export async function holdLock(server: { readonly address: string }): Promise<SimEtcdApi> {
  const client = new SimEtcdApi(server);
  for (const id of [1, 2]) await client.call("Lease/LeaseGrant", { ID: id, TTL: 600 });
  await client.call("Lock/Lock", { ...WAITER, lease: 1 });
  return client;
}

/** Reads the keys of the lock's queue, on a new connection. */
export async function queueAt(server: { readonly address: string }): Promise<readonly string[]> {
  const { kvs } = await new SimEtcdApi(server).call("KV/Range", prefix("lock/"));
  return kvs.map(({ key }) => key.toString());
}
