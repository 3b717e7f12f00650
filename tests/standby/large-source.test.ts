/** On real processes. The source is RaftKV, or the executable that RAFTKV_TEST_SOURCE names. */
import { expect } from "bun:test";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../src/net/dialer.ts";
import { systemClock } from "../../src/net/system-clock.ts";
import { readStandbyNotes } from "../../src/standby/notes.ts";
import { StandbyClient } from "../../src/standby/standby-client.ts";
import { Deployment } from "../harness/deployment.ts";
import { EXECUTABLE } from "../harness/programs.ts";
import { waitFor } from "../harness/waiting.ts";
import { longTest } from "../long-test.ts";

longTest(
  "Y6: a deletion above 32 MiB costs one snapshot, and the next one comes through the watch",
  async () => {
    await using source = await Deployment.create({
      style: "etcd",
      program: process.env["RAFTKV_TEST_SOURCE"],
    });
    await using standby = await Deployment.create({ style: "etcd" });
    await Promise.all([source.start(0), standby.start(0)]);
    // Each batch has 1 MB of keys.
    for (let batch = 10; batch < 50; batch++) {
      const keys = Array.from({ length: 100 }, (_, at) => btoa(`${batch}/${at}/`.padEnd(10_000, "k")));
      await source.call(0, "kv/txn", { success: keys.map((key) => ({ request_put: { key } })) });
    }
    const agent = standby.spawn("agent", [
      EXECUTABLE,
      "follow",
      "run",
      source.clientAddress(0),
      "--address",
      standby.clientAddress(0),
    ]);
    const logged = (text: string): number => agent.output().split(text).length - 1;
    for (const [sessions, end, revision] of [
      [1, "48", 42],
      [2, "50", 43],
    ] as const) {
      await waitFor("the agent follows", () => logged("following the source") >= sessions);
      await source.call(0, "kv/deleterange", { key: btoa("1"), range_end: btoa(end) });
      await waitFor("the deletion arrives", async () =>
        JSON.stringify(await standby.call(0, "maintenance/status", {})).includes(`"revision":"${revision}"`),
      );
    }
    expect([logged("the snapshot is loaded"), logged("catches up from a snapshot")]).toEqual([1, 1]);
  },
);

longTest(
  "Y6: a source above the standby's quota is asked for one snapshot, and then for nothing",
  async () => {
    await using source = await Deployment.create({
      style: "etcd",
      program: process.env["RAFTKV_TEST_SOURCE"],
    });
    await using standby = await Deployment.create({ style: "etcd" });
    await Promise.all([source.start(0), standby.start(0, { flags: ["--quota-backend-bytes", "2000000"] })]);
    const put = (key: string) => source.call(0, "kv/put", { key: btoa(key), value: btoa(key.repeat(1e6)) });
    for (const key of "abc") await put(key);
    const address = standby.clientAddress(0);
    const agent = standby.spawn("agent", [
      EXECUTABLE,
      "follow",
      "run",
      source.clientAddress(0),
      "--address",
      address,
    ]);
    await waitFor("the load", () => agent.output().includes("the snapshot is loaded"));
    for (const key of "defghijklm") await put(key);
    using client = new StandbyClient({
      standby: {
        name: "standby",
        addresses: [address],
        dialer: ANONYMOUS_PLAINTEXT_DIALER,
        loadAccounts: async () => [],
      },
      clock: systemClock,
      retryTimeoutMs: 30_000,
    });
    const callsByAttempt = new Map<number, number | undefined>();
    await waitFor("six refused attempts", async () => {
      const state = await client.fetchStandbyStateOrFail();
      const { notFollowingReason, rateLimiterState, hasReleasedWriteAccess } = readStandbyNotes(state).agent;
      if (hasReleasedWriteAccess && /space|full/.test(notFollowingReason))
        callsByAttempt.set(state.agent, rateLimiterState?.calls);
      return callsByAttempt.size >= 6;
    });
    expect(new Set(callsByAttempt.values()).size).toBe(1);
    expect(readStandbyNotes(await client.fetchStandbyStateOrFail()).agent.rateLimiterState?.snapshots).toBe(
      1,
    );
  },
);
