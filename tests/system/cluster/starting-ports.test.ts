/** What a client meets at a member that is still starting (P22). */
import { expect } from "bun:test";
import { once } from "node:events";
import { rm } from "node:fs/promises";
import { connect, type ClientHttp2Session } from "node:http2";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { Deployment } from "../../harness/deployment.ts";
import { certificateIn } from "../../harness/issued-certificates.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const peers = [0, 1, 2];
const PUT = { key: btoa("a") };

async function request(session: ClientHttp2Session, path: string, body?: object): Promise<string> {
  const stream = session.request({ ":path": path, ":method": body === undefined ? "GET" : "POST" });
  if (body !== undefined) stream.end(JSON.stringify(body));
  const [headers] = await once(stream, "response");
  return `${headers[":status"]} ${await text(stream)}`;
}

/** Resolves to the first connection on which member `n` answers. It is never replaced. */
function firstConnection(cluster: Deployment, n: number): Promise<ClientHttp2Session> {
  const tls = cluster.options.tls ? certificateIn(join(cluster.directory, "root")) : {};
  return waitFor(`m${n} answers /version`, async () => {
    const session = connect(cluster.clientUrl(n), tls).on("error", () => {});
    cluster.defer(() => session.destroy());
    await request(session, "/version");
    return session;
  });
}

/** Sends a put to a member that waits, ends the wait with `unblock`, and expects an answer on the same connection. */
async function expectServed(
  cluster: Deployment,
  n: number,
  why: string,
  unblock: () => unknown,
): Promise<void> {
  const session = await firstConnection(cluster, n);
  await waitFor(`m${n} reports "${why}"`, async () =>
    (await request(session, "/v3/raftkv/Status", {})).includes(why),
  );
  const put = request(session, "/v3/kv/put", PUT);
  expect(await request(session, "/readyz")).toStartWith("503");
  await unblock();
  expect(await put).toStartWith("200");
  expect(await request(session, "/v3/kv/range", PUT)).toContain('"count":"1"');
}

longTest("P22: a put after the first answer of a new member succeeds", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  cluster.launch(0, { peers: [0, 1] });
  await expectServed(cluster, 0, "waits for the other", () => cluster.launch(1, { peers: [0, 1] }));
});

for (const tls of [false, true]) {
  longTest(
    `P22: connections outlast a bootstrap, a rejoin and a rebuild ${tls ? "with" : "without"} TLS`,
    async () => {
      await using cluster = await Deployment.create({ style: "etcd", tls });
      for (const n of [0, 2]) cluster.launch(n, { peers });
      await expectServed(cluster, 2, "waits for the other", () => cluster.start(1, { peers }));

      await cluster.stop([1, 2]);
      await rm(cluster.dataDirectory(2), { recursive: true });
      cluster.launch(2, { peers, flags: ["--auto-rejoin"] });
      await expectServed(cluster, 2, "a majority of the voters", () => cluster.start(1, { peers }));

      await cluster.stop(peers);
      for await (const log of new Bun.Glob("server_1/log-*").scan({
        cwd: cluster.dataDirectory(1),
        absolute: true,
      }))
        await rm(log);
      cluster.launch(1, { peers });
      await expectServed(cluster, 1, "has damaged files", () =>
        [0, 2].map((n) => cluster.launch(n, { peers })),
      );
    },
  );
}

longTest(
  "P22: a held call gets the rights that the cluster gives it, and disabled JSON is not held",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await cluster.bootstrap(peers);
    await cluster.call(0, "auth/user/add", { name: "root", password: "p" });
    await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
    await cluster.call(0, "auth/enable", {});
    await cluster.stop([1, 2]);
    await rm(cluster.dataDirectory(2), { recursive: true });
    cluster.launch(2, { peers, flags: ["--auto-rejoin", "--enable-grpc-gateway=false"] });
    expect(await request(await firstConnection(cluster, 2), "/v3/kv/put", PUT)).toStartWith("404");
    await cluster.stop([2]);
    cluster.launch(2, { peers, flags: ["--auto-rejoin"] });
    const session = await firstConnection(cluster, 2);
    const put = request(session, "/v3/kv/put", PUT);
    const login = request(session, "/v3/auth/authenticate", { name: "root", password: "p" });
    await cluster.start(1, { peers });
    expect(await put).toContain("user name is empty");
    expect(await login).toStartWith("200");
  },
);
