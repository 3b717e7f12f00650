import { expect, test } from "bun:test";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer as createTcpServer, type AddressInfo, type Server } from "node:net";
import { join } from "node:path";
import { createServer } from "node:tls";
import { connect } from "../../../../src/client/sdk/index.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { certificateIn, issue, type Profile } from "../../../harness/issued-certificates.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { runTasks, RUNTIMES } from "./runtimes.ts";
import type { Task } from "./tasks-program.ts";

const timeoutMs = 60_000;

async function listen(server: Server): Promise<string> {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

longTest.each([...RUNTIMES])("on %s, connect names what is wrong with TLS", async (runtime) => {
  await using cluster = await Deployment.create({ style: "etcd", tls: true });
  await using plain = await Deployment.create({ style: "etcd" });
  await Promise.all([cluster.start(0), plain.start(0)]);
  const issuer = await issue(cluster.directory, "other-ca", { isCa: true });
  const pemOf = async (profile: Profile): Promise<Record<"cert" | "key", string>> => {
    const pem = readFileSync((await issue(cluster.directory, "other", { issuer, ...profile })).path, "utf8");
    return { cert: pem, key: pem };
  };
  const serve = async (profile: Profile): Promise<string> => {
    const server = createServer(await pemOf(profile), (socket) => socket.on("error", () => {}));
    cluster.defer(() => void server.close());
    return listen(server);
  };
  const endpoints = cluster.clientAddress(0);
  const tls = certificateIn(join(cluster.directory, "root"));
  const other = { ca: readFileSync(issuer.path, "utf8") };
  const expired = await serve({ hosts: ["127.0.0.1"], isExpired: true });
  const cases: readonly (readonly [Task, RegExp])[] = [
    [{ endpoints, tls: other }, /^unauthenticated: .* not signed by a trusted CA: check tls.ca/],
    [{ endpoints: await serve({ hosts: ["localhost"] }), tls: other }, /^unauthenticated: .* does not match/],
    [{ endpoints: [expired, endpoints], tls: other }, /^unauthenticated: (?=.*has expired)(?=.*trusted CA)/],
    [{ endpoints, tls: { ca: tls.ca } }, /^unauthenticated: .* needs a client certificate/],
    [{ endpoints, tls: { ...tls, ...(await pemOf({})) } }, /^unauthenticated: .* client certificate: .* CA/],
    [{ endpoints, user: "root", password: "secret" }, /^unauthenticated: .* only connections with TLS/],
    [{ endpoints: plain.clientAddress(0), tls }, /^unauthenticated: .* does not use TLS/],
    [{ endpoints: [expired, plain.clientAddress(0), endpoints], tls }, /^ok$/],
    [{ endpoints: [endpoints, plain.clientAddress(0)] }, /^ok$/],
  ];
  const tasks = cases.map(([task]) => ({ ...task, timeoutMs }));
  expect(await runTasks(cluster, runtime, tasks)).toEqual(
    cases.map(([, result]) => expect.stringMatching(result)),
  );
});

test("a reset during the handshake is tried again", async () => {
  const stop = new AbortController();
  let resets = 0;
  await using server = createTcpServer((socket) => {
    socket.destroy();
    if (++resets === 3) stop.abort();
  });
  const connecting = connect({ endpoints: await listen(server), tls: {}, timeoutMs, signal: stop.signal });
  expect(await connecting.catch(({ code }) => code)).toBe("aborted");
});

longTest("a watch and a wait for a lock outlast a member that refuses the client's certificate", async () => {
  await using cluster = await Deployment.create({ style: "etcd", tls: true });
  await cluster.start(0);
  const tls = certificateIn(join(cluster.directory, "root"));
  await using kv = await connect({ endpoints: cluster.clientAddress(0), tls, timeoutMs });
  const first = await kv.lock("job", { ttl: 600 });
  const waits = Promise.all([kv.watch({ key: "k" }).next(), kv.lock("job", { ttl: 600 })]);
  await waitFor("a waiter", async () => (await kv.count({ prefix: "job/" })) === 2);
  await cluster.kill([0]);
  const { path } = await issue(cluster.directory, "other-ca", { isCa: true });
  await cluster.start(0, { flags: [`--trusted-ca-file=${path}`] });
  await waitFor("the refusal", () =>
    kv.get("k", { timeoutMs: 1000 }).catch(({ message }) => /needs a client certificate/.test(message)),
  );
  await cluster.kill([0]);
  await cluster.start(0);
  await kv.put("k", "v");
  await first.release();
  const [change, second] = await waits;
  expect([change.value?.value, second.signal.aborted]).toEqual(["v", false]);
});
