/** A client that stays connected while its cluster is restored. */
import { expect, spyOn } from "bun:test";
import { join } from "node:path";
import { connect } from "../../../src/client/sdk/index.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { codeOf } from "./reading/servers.ts";

const ROOT_USER = { user: "root", password: "secret" };
const BUMP = ["--bump-revision=1000000", "--mark-compacted"];
/** No lease expires during a test, so a key that the backup has under a lease stays in the way. */
const ttl = 600;

async function enableAuth(cluster: Deployment): Promise<void> {
  await cluster.call(0, "auth/user/add", { name: "root", password: ROOT_USER.password });
  await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
  await cluster.call(0, "auth/enable", {});
}

async function save(cluster: Deployment, ...flags: readonly string[]): Promise<void> {
  const saved = await cluster.run(
    "snapshot",
    "save",
    "backup",
    "--address",
    cluster.clientAddress(0),
    ...flags,
  );
  expect(saved.code, saved.stderr).toBe(0);
}

async function restore(
  cluster: Deployment,
  members: readonly number[],
  flags: readonly string[] = [],
): Promise<void> {
  await cluster.kill([0, 1, 2]);
  await Promise.all(
    members.map((n) =>
      cluster.start(n, {
        peers: members,
        dataDirectory: join(cluster.directory, crypto.randomUUID()),
        flags: ["--restore=backup", ...flags],
      }),
    ),
  );
}

longTest.each([
  ["a member", [0], [0], false],
  ["three members with users", [0, 1, 2], [0, 1, 2], true],
  ["one of three members with users", [0, 1, 2], [0], true],
])(
  "restores of %s: registrations and mirrors start over, and the rest ends",
  async (_, before, after, hasUsers) => {
    using warnings = spyOn(process, "emitWarning").mockImplementation(() => {});
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(before);
    if (hasUsers) await enableAuth(cluster);
    const options = { endpoints: before.map((n) => cluster.clientAddress(n)), ...(hasUsers && ROOT_USER) };
    await using kv = await connect(options);
    await kv.put("s/replaced", "predecessor", { ttl });
    const registrations = [await kv.register("s/saved", "me", { ttl })];
    const lock = await kv.lock("job", { ttl });
    await save(cluster, ...(hasUsers ? ["--user", "root:secret"] : []));
    for (const key of ["s/replaced", "s/later"]) registrations.push(await kv.register(key, "me", { ttl }));
    const mirror = await kv.mirror({ prefix: "s/" });
    const waits = [
      Array.fromAsync(kv.watch({ prefix: "s/", timeoutMs: Infinity })),
      Array.fromAsync(kv.observe("job")),
      kv.lock("job", { ttl }),
      mirror.reach(1000, { timeoutMs: Infinity }),
    ].map(codeOf);
    await mirror.reach((await kv.put("s/lost", "")).revision);

    // The revision rises, repeats and falls.
    for (const [round, flags] of [BUMP, BUMP, ["--bump-revision=0"]].entries()) {
      await restore(cluster, after, flags);
      await using fresh = await connect(options);
      await fresh.put(`s/${round}`, "");
      const expected = { "s/saved": "me", "s/replaced": "me", "s/later": "me", [`s/${round}`]: "" };
      await waitFor(
        "the mirror",
        () => mirror.isInTouch && Bun.deepEquals(Object.fromEntries(mirror), expected),
      );
      await waitFor("the registrations", () => registrations.every((each) => each.isRegistered));
      expect(mirror.revision > 1_000_000).toBe(flags === BUMP);
    }
    expect(await Promise.all(waits)).toEqual(waits.map(() => "clusterChanged"));
    expect((await waitFor("the lock's end", () => lock.signal.reason)).cause.code).toBe("clusterChanged");
    expect(await codeOf(kv.put("k", "", { guard: lock.guard }))).toBe("clusterChanged");
    expect(warnings.mock.calls.join()).toContain("starts over");
    await kv.close();
    await using fresh = await connect(options);
    expect(await Array.fromAsync(fresh.keys({ prefix: "s/" }))).toEqual(["s/2"]);
  },
);

longTest("a mirror keeps its entries until an invalid value of the backup is corrected", async () => {
  using _ = spyOn(process, "emitWarning").mockImplementation(() => {});
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
  const endpoints = cluster.clientAddress(0);
  await using kv = await connect({ endpoints });
  await kv.put("k", "{");
  await save(cluster);
  for (const value of ["1", "2", "3"]) await kv.put("k", value);
  const mirror = await kv.json().mirror({ prefix: "" });
  await restore(cluster, [0]);
  const { code } = await waitFor("the error", () => mirror.error);
  expect([code, mirror.get("k"), mirror.isInTouch]).toEqual(["invalidValue", 3, false]);
  await using fresh = await connect({ endpoints });
  await mirror.reach((await fresh.put("k", "4")).revision);
  expect([mirror.get("k"), mirror.error]).toEqual([4, undefined]);
});

longTest(
  "C11: a mirror keeps its entries beside a member that has lost its disk, and then follows the restore",
  async () => {
    using warnings = spyOn(process, "emitWarning").mockImplementation(() => {});
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.start(0);
    await using kv = await connect({ endpoints: cluster.clientAddress(0) });
    // The registration gets the same revision in the empty cluster.
    const registration = await kv.register("s/me", "", { ttl });
    await save(cluster);
    await kv.put("s/setting", "precious");
    const mirror = await kv.mirror({ prefix: "s/" });

    await cluster.kill([0]);
    await cluster.start(0, { dataDirectory: join(cluster.directory, "empty") });
    await waitFor("the mirror's verdict", () => mirror.error !== undefined || !mirror.has("s/setting"));
    await waitFor("the registration", () => registration.isRegistered);
    expect([mirror.get("s/setting"), mirror.error?.code, mirror.isInTouch]).toEqual([
      "precious",
      "clusterChanged",
      false,
    ]);
    expect(warnings.mock.calls.join()).toContain("stays at revision 3");

    await restore(cluster, [0]);
    await waitFor("the restored keys", () => mirror.isInTouch);
    expect([[...mirror.keys()], mirror.error]).toEqual([["s/me"], undefined]);
  },
);
