/** Which keys count for locks and elections. */
import { expect } from "bun:test";
import { once } from "node:events";
import type { Client } from "../../../src/client/sdk/index.ts";
import { waitFor } from "../../harness/waiting.ts";
import { withEachServer } from "./reading/servers.ts";

/** Puts keys under "billing/" that are not in its queue. They fill several pages. */
async function putOtherKeys(kv: Client): Promise<void> {
  const lease = await kv.lease({ ttl: 600 });
  await kv.put("billing/db-password", "secret");
  await kv.put(`billing/${lease.id.toString(16)}`, "without its lease");
  const success = Array.from({ length: 100 }, (_, n) => ({ put: `billing/${n}`, value: "data", lease }));
  await kv.transaction({ success });
  await kv.lock("billing/close");
}

withEachServer(({ it }) => {
  it("W12: data and nested names neither lead an election nor delay a candidate", async ({ kv }) => {
    await putOtherKeys(kv);
    const observed = kv.observe("billing");
    expect([await kv.leader("billing"), (await observed.next()).value]).toEqual([undefined, undefined]);
    const first = await kv.campaign("billing", "first");
    expect((await observed.next()).value?.value).toBe("first");
    await kv.put("billing/between", "data");
    const keys = await kv.count({ prefix: "billing/" });
    const second = kv.campaign("billing", "second");
    await waitFor("it waits", async () => (await kv.count({ prefix: "billing/" })) > keys);
    expect((await kv.leader("billing"))?.value).toBe("first");
    await first.release();
    const { fencingToken } = await second;
    expect((await observed.next()).value).toEqual({ value: "second", fencingToken });
  });

  it("W12: one of several tries gets a lock that has other keys under its name", async ({ kv }) => {
    await putOtherKeys(kv);
    const keys = await kv.count({ prefix: "billing/" });
    const tries = await Promise.all([1, 2, 3].map(() => kv.tryLock("billing")));
    expect(tries.filter((lock) => lock !== undefined)).toHaveLength(1);
    expect([await kv.tryLock("billing"), await kv.count({ prefix: "billing/" })]).toEqual([
      undefined,
      keys + 1,
    ]);
  });

  it("W12: a holder loses its lock and its guard if a put removes the lease of its key", async ({ kv }) => {
    const { guard, signal } = await kv.lock("l");
    const lost = once(signal, "abort");
    await kv.put(guard.key, "");
    await lost;
    expect(signal.reason.message).toContain("a write has removed the lease");
    await waitFor("the key is deleted", async () => (await kv.get(guard.key)) === undefined);
    await expect(kv.put("k", "", { guard })).rejects.toMatchObject({ code: "lockLost" });
  });
});
