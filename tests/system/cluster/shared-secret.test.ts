/** Servers that are started by hand, with separate directories and without TLS, recognise each other. */
import { expect } from "bun:test";
import { copyFile } from "node:fs/promises";
import { join } from "node:path";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { EtcdApi, failure } from "../../conformance/any-etcd/etcd-api.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const ROOT = { name: "root", password: "password" };

longTest(
  "authentication is enabled only if all members have the secret, and then keeps impostors out",
  async () => {
    await using members = await Deployment.create({ style: "etcd" });
    using clients = new DisposableStack();
    const api = clients.adopt(new EtcdApi(members.clientAddress(0)), (client) => client.close());
    const secretOf = (n: number): string => join(members.directory, `m${n}.etcd/secret`);
    const [, second] = await Promise.all([
      members.start(0, { peers: [0, 1] }),
      members.start(1, { peers: [0, 1] }),
    ]);
    await api.call("Auth/UserAdd", ROOT);
    await api.call("Auth/UserGrantRole", { user: "root", role: "root" });

    await Bun.write(secretOf(2), "0".repeat(64));
    const add = (n: number, token = "") =>
      waitFor(`m${n} is added`, () =>
        api.call("Cluster/MemberAdd", { peerURLs: [members.peerUrl(n)] }, { metadata: { token } }),
      );
    const start = (n: number) =>
      members.start(n, { peers: [0, 1, n], flags: ["--initial-cluster-state=existing"] });
    const isRefused = (why: string) =>
      waitFor(why, async () => (await failure(api.call("Auth/AuthEnable"))).includes(why));
    await add(2);
    const stranger = await start(2);
    await isRefused("cannot recognise the others");
    await stranger.stop("SIGKILL");
    await isRefused("does not respond");
    await copyFile(secretOf(0), secretOf(2));
    await start(2);
    await waitFor("authentication is enabled", () => api.call("Auth/AuthEnable"));

    const { token } = await api.call("Auth/Authenticate", ROOT);
    await add(3, token);
    await start(3);
    for (const n of [0, 1, 2, 3]) {
      const impostor = new RpcClient("KeyValueStore", members.address(n));
      clients.defer(() => impostor.close());
      await waitFor(`m${n} refuses an impostor`, async () => {
        const outcome = await impostor.call("ReadIndex", {}, 60_000).then(() => "", String);
        return outcome.includes("only for servers");
      });
    }
    expect(second.output()).not.toContain("insecure:");
  },
);
