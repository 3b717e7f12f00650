import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { EtcdApi } from "../../conformance/any-etcd/etcd-api.ts";
import { longTest } from "../../long-test.ts";

interface ListedEvent {
  readonly kind: string;
  readonly member: number | null;
  readonly author: { readonly user: string; readonly address: string } | null;
}

longTest(
  "a kill, a stop and a start have their author, and only a kill from outside is a crash",
  async () => {
    await using cluster = await Deployment.create({ settings: PATIENT });
    await cluster.startFrontend();
    await cluster.startRaft(1);
    const etcd = new EtcdApi(cluster.frontendAddress);
    await etcd.call("Auth/UserAdd", { name: "root", password: "password" });
    await etcd.call("Auth/UserGrantRole", { user: "root", role: "root" });
    await etcd.call("Auth/AuthEnable");
    etcd.close();
    const run = async (...args: string[]): Promise<string> => {
      const { stdout, stderr } = await cluster.run(...args);
      expect(stderr).toBe("");
      return stdout;
    };
    const saved = async (): Promise<string[]> => {
      const { events } = JSON.parse(await run("events", "--files", "raft_state", "--json"));
      return (events as ListedEvent[])
        .filter(({ kind }) => ["started", "stopped", "killed", "crashed"].includes(kind))
        .map(({ kind, author }) => [kind, author?.user, author?.address].filter(Boolean).join(" "));
    };
    const start = async (count: number): Promise<void> => {
      await run("start-server", "0");
      await waitFor("the start is saved", async () => (await saved())[count - 1] === "started 127.0.0.1");
    };
    await run("stop-server", "0", "--kill", "--user", "root:password");
    await start(3);
    await run("stop-server", "0");
    await start(5);
    for (const pid of cluster.pids(0)) process.kill(pid, "SIGKILL");
    await waitFor("the process has ended", () => cluster.pids(0).length === 0);
    await start(7);
    expect(await saved()).toEqual([
      "started",
      "killed root 127.0.0.1",
      "started 127.0.0.1",
      "stopped 127.0.0.1",
      "started 127.0.0.1",
      "crashed",
      "started 127.0.0.1",
    ]);
  },
);

longTest(
  "a stop that times out is a kill, a server that is down is not killed, and a replacement has its author",
  async () => {
    await using cluster = await Deployment.create({ settings: PATIENT });
    await cluster.startFrontend();
    await cluster.startRaft(3);
    const id = ((await cluster.leader(3)).id + 1) % 3;
    cluster.pause(id);
    for (const kill of [false, true])
      expect((await cluster.frontend.call("StopServer", { id, kill }, 30_000)).error).toBe("");
    await waitFor("the server is replaced", async () => {
      return (await cluster.frontend.call("ReplaceServer", { arg: id }, 30_000)).error === "";
    });
    const { events } = JSON.parse((await cluster.run("events", "--json")).stdout);
    const ofServer = (events as ListedEvent[]).filter(
      ({ kind, member, author }) => member === id && (kind === "killed" || (kind === "started" && author)),
    );
    const author = { address: "127.0.0.1" };
    expect(ofServer).toMatchObject([
      { kind: "killed", text: expect.stringContaining("did not stop in time"), author },
      { kind: "started", author },
    ]);
  },
);
