import { expect } from "bun:test";
import { RETRY_IDS_HEADER } from "../../../src/net/wire/client-call.ts";
import { connect } from "../../../src/client/sdk/index.ts";
import { startCluster } from "../../../src/client/sdk/testing/index.ts";
import { WriteIdAllocator } from "../../../src/client/core/write-ids.ts";
import { EtcdApi } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { PASSWORD, TlsClients } from "../../harness/tls-clients.ts";
import { longTest } from "../../long-test.ts";
import { startProxy } from "./proxy.ts";

const password = "secret";
const hex = (text: string) => Buffer.from(text).toString("hex");

async function enableUsers(stack: AsyncDisposableStack, address: string): Promise<EtcdApi> {
  const api = stack.adopt(new EtcdApi(address), (each) => each.close());
  for (const name of ["root", "alice", "bob"]) {
    await api.call("Auth/UserAdd", { name, password });
    await api.call("Auth/UserGrantRole", { user: name, role: "root" });
  }
  await api.call("Auth/AuthEnable");
  return api;
}

longTest.each(["member", "frontend"])(
  "another user who replays the ids of a write at a %s neither reads nor suppresses it",
  async (kind) => {
    await using stack = new AsyncDisposableStack();
    const cluster = stack.use(await Deployment.create({ settings: PATIENT }));
    await cluster.startFrontend();
    await cluster.startRaft(1);
    const api = await enableUsers(stack, kind === "member" ? cluster.address(0) : cluster.frontendAddress);
    const put = async (name: string, ids: string) => {
      const { token } = await api.call("Auth/Authenticate", { name, password });
      const request = { key: Buffer.from(name), value: Buffer.from(name), prev_kv: true };
      return api.call("KV/Put", request, { metadata: { token, [RETRY_IDS_HEADER]: ids } });
    };
    const ids = new WriteIdAllocator();
    await put("alice", ids.next("alice", 1).headerValue(false));
    const id = ids.next("alice", 1);
    const replay = async () => {
      for (const header of [id.headerValue(false), id.headerValue(true)]) {
        expect(await put("bob", header).catch(String)).toContain("permission denied");
        for (const user of ["bob", ""]) {
          const answer = await put("bob", header.replace(`/${hex("alice")}/`, `/${hex(user)}/`));
          expect(String(answer.prev_kv?.value)).not.toBe("alice");
        }
      }
    };
    await replay();
    const first = await put("alice", id.headerValue(false));
    expect(String(first.prev_kv?.value)).toBe("alice");
    await replay();
    expect((await put("alice", id.headerValue(true))).prev_kv).toEqual(first.prev_kv);
    await using kv = await connect({
      endpoints: cluster.frontendAddress,
      user: "alice",
      password,
      timeoutMs: 120_000,
    });
    expect((await kv.get("alice"))?.version).toBe(2);
  },
);

longTest("calls and watches log in again when their token has ended", async () => {
  await using stack = new AsyncDisposableStack();
  const cluster = stack.use(await startCluster({ executable: EXECUTABLE }));
  const api = await enableUsers(stack, cluster.endpoints.join());
  const { token } = await api.call("Auth/Authenticate", { name: "root", password });
  using proxy = await startProxy(cluster.endpoints.join());
  await using kv = await connect({ endpoints: proxy.address, user: "alice", password, timeoutMs: 120_000 });
  const changes = kv.watch({ key: "k" });
  for (const isCut of [false, true, false, true]) {
    // This ends the user's tokens without a clock.
    await api.call("Auth/UserChangePassword", { name: "alice", password }, { metadata: { token } });
    if (isCut) proxy.cut();
    const [change, written] = await Promise.all([changes.next(), kv.put("k", "")]);
    expect(change.value).toMatchObject(written);
  }
  const wide = kv.watch({ prefix: "k" });
  await Promise.all([wide.next(), kv.put("k", "")]);
  const asRoot = (method: string, request: object) =>
    api.call(`Auth/${method}`, request, { metadata: { token } });
  await asRoot("RoleAdd", { name: "one" });
  await asRoot("RoleGrantPermission", { name: "one", perm: { key: Buffer.from("k") } });
  await asRoot("UserGrantRole", { user: "alice", role: "one" });
  await asRoot("UserRevokeRole", { name: "alice", role: "root" });
  expect(await wide.next().catch(({ code }) => code)).toBe("permissionDenied");
  await api.call("Auth/UserChangePassword", { name: "alice", password: "other" }, { metadata: { token } });
  expect(await kv.put("k", "").catch(({ code }) => code)).toBe("unauthenticated");
});

longTest("a client leaves another cluster that refuses it", async () => {
  await using stack = new AsyncDisposableStack();
  const own = stack.use(await startCluster({ executable: EXECUTABLE }));
  const other = stack.use(await startCluster({ executable: EXECUTABLE }));
  await enableUsers(stack, other.endpoints.join());
  await other.kill(0);
  const options = { endpoints: [...own.endpoints, ...other.endpoints], timeoutMs: 120_000 };
  const clients = [
    stack.use(await connect(options)),
    stack.use(await connect({ ...options, user: "carol", password })),
  ];
  const read = () =>
    Promise.all(
      clients.map((kv) =>
        kv.get("k").then(
          () => "ok",
          ({ code }) => code,
        ),
      ),
    );
  await Promise.all([own.kill(0), other.restart(0)]);
  expect(await read()).toEqual(["unauthenticated", "unauthenticated"]);
  await own.restart(0);
  expect(await read()).toEqual(["ok", "ok"]);
});

longTest("a revocation whose repetition is refused has an unknown outcome", async () => {
  await using stack = new AsyncDisposableStack();
  const { endpoints } = stack.use(await startCluster({ executable: EXECUTABLE }));
  using proxy = await startProxy(endpoints.join());
  await using kv = await connect({ endpoints: proxy.address, timeoutMs: 120_000 });
  await using reader = await connect({ endpoints, timeoutMs: 120_000 });
  const lease = await kv.lease({ ttl: 600 });
  const { revision } = await kv.put("k", "", { lease });
  proxy.cutsAt = () => true;
  const outcome = lease.revoke().catch(({ code }) => code);
  await reader.watch({ key: "k", fromRevision: revision + 1 }).next();
  await enableUsers(stack, endpoints.join());
  proxy.cutsAt = () => false;
  expect(await outcome).toBe("unknownOutcome");
});

longTest("a client with a certificate and a password goes on after `auth enable`", async () => {
  await using cluster = await Deployment.create({ settings: PATIENT, tls: true });
  await cluster.startFrontend();
  await cluster.startRaft(1);
  const clients = new TlsClients(cluster);
  const pem = (name: string) => Bun.file(`${clients.pathOf("guest")}/${name}`).text();
  const tls = { ca: await pem("ca.crt"), cert: await pem("tls.crt"), key: await pem("tls.key") };
  const options = { tls, user: "alice", password: PASSWORD, timeoutMs: 120_000 };
  await using writer = await connect({ ...options, endpoints: cluster.frontendAddress });
  await using watcher = await connect({ ...options, endpoints: cluster.address(0) });
  const changes = watcher.watch({ prefix: "alice/" });
  await Promise.all([changes.next(), watcher.put("alice/k", "before")]);
  await clients.addUsers();
  const written = await writer.put("alice/k", "after");
  expect((await changes.next()).value).toMatchObject(written);
  expect(await writer.put("bob/k", "").catch(({ code }) => code)).toBe("permissionDenied");
});
