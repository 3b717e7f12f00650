/** A server can do the same however it was started, and commands need no frontend. */
import { expect, test } from "bun:test";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { PRIVILEGE_CLASS_BY_PATH } from "../../../src/auth/call-rights.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { raftkv } from "../../cli/raftkv-process.ts";
import { Deployment } from "../../harness/deployment.ts";
import { freePorts } from "../../harness/free-ports.ts";
import { waitFor } from "../../harness/waiting.ts";
import { PATIENT } from "../../harness/settings.ts";
import { snapshotBytes } from "../../engine/storage/sample-snapshot.ts";
import { longTest } from "../../long-test.ts";

const IDS = [0, 1, 2];

/** Returns the output of a command. Rejects if it fails. */
async function output(cwd: string, ...args: readonly string[]): Promise<string> {
  const { exitCode, stdout, stderr } = await raftkv(args, { cwd, env: { RAFTKV_PASSWORD: "password" } });
  if (exitCode !== 0) throw new Error(`${args.join(" ")}: ${stderr}`);
  return stdout.trim();
}

longTest(
  "commands work at a follower's client port, with TLS and users, although the peer ports are closed to them",
  async () => {
    await using members = await Deployment.create({ style: "etcd", scheme: "https" });
    const { directory } = members;
    await output(directory, "cert", "server", "127.0.0.1");
    await Promise.all(["root", "alice"].map((name) => output(directory, "cert", "client", name)));
    // No client trusts the certificates of the peer ports.
    const flags = [
      "--peer-auto-tls",
      "--cert-file=server/tls.crt",
      "--key-file=server/tls.key",
      "--trusted-ca-file=server/ca.crt",
    ];
    const started = await members.bootstrap(IDS, { flags });
    const at = (n: number, user: string, ...args: readonly string[]): Promise<string> =>
      output(directory, ...args, "--address", members.clientAddress(n), "--tls", user, "--timeout", "60");
    const { leaderId } = JSON.parse(await at(0, "alice", "status", "--json"));
    const follower = (leaderId + 1) % IDS.length;
    const as = (user: string, ...args: readonly string[]): Promise<string> => at(follower, user, ...args);

    await as("root", "user", "add", "root", "--without-password");
    await as("root", "user", "grant", "root", "root");
    await as("root", "auth", "enable");
    await as("root", "put", "key", "välue");
    await Bun.write(join(directory, "lines"), '{"key":"other","value":"1"}\n');
    await as("root", "import", "lines");
    expect(await as("root", "export", "-")).toBe(
      '{"key":"key","value":"välue"}\n{"key":"other","value":"1"}',
    );
    expect(JSON.parse(await as("root", "snapshot", "save", "backup", "--json"))).toMatchObject({ keys: 2 });
    await expect(as("alice", "put", "key", "x")).rejects.toThrow("no role of the user alice permits this");
    await expect(as("alice", "export", "-")).rejects.toThrow("needs the user root");
    await expect(as("alice", "transfer-leadership")).rejects.toThrow("needs the user root");
    // The CA of the clients does not vouch for servers.
    await expect(as("server", "put", "key", "x")).rejects.toThrow("no role of the user");
    await expect(as("root", "stop-server", "0")).rejects.toThrow("this member stops no servers");
    await expect(as("root", "new-cluster", "3")).rejects.toThrow("only a frontend creates one");
    await waitFor("a transfer succeeds", () => as("root", "transfer-leadership"));

    await started[leaderId]?.stop("SIGKILL");
    await rm(join(directory, `m${leaderId}.etcd`), { recursive: true });
    await members.start(leaderId, { peers: IDS, flags: [...flags, "--rejoin"] });
    expect(await at(leaderId, "root", "get", "key")).toBe("välue");
    await waitFor("the member is removed", () => as("root", "member", "remove", String(leaderId)));
    expect(JSON.parse(await as("alice", "member", "list", "--json")).members).toHaveLength(2);
  },
);

test("--mode server restores onto several machines, and serves everything but the calls between servers on a client port", async () => {
  const base = await freePorts(2);
  await using cluster = await Deployment.create({ settings: PATIENT });
  await using stack = new AsyncDisposableStack();
  const backup = `${cluster.dataDirectory(0)}.backup`;
  await Bun.write(backup, await snapshotBytes());
  const clientAddress = (id: number): string => `127.0.0.1:${base + id}`;
  const flags = ["--restore", backup, "--bump-revision", "5000", "--mark-compacted"];
  cluster.launch(0, {
    peers: [0, 1],
    dataDirectory: `${cluster.directory}/state_0`,
    flags: [...flags, "--listen-client", clientAddress(0)],
  });
  cluster.launch(1, {
    peers: [0, 1],
    dataDirectory: `${cluster.directory}/state_1`,
    flags: [...flags, "--client-base-port", String(base)],
  });
  const follower = 1 - (await cluster.leader([0, 1])).id;
  const address = clientAddress(follower);
  const post = async (path: string, body: object = {}, headers = {}) => {
    const response = await fetch(`http://${address}/v3/${path}`, {
      method: "POST",
      body: JSON.stringify(body),
      headers,
    });
    return JSON.parse(await response.text());
  };

  const restored = await post("kv/range", { key: "AA==", range_end: "AA==" });
  expect(Number(restored.header.revision)).toBeGreaterThan(5000);
  expect(Number(restored.count)).toBeGreaterThan(0);
  await waitFor("both client URLs are listed", async () => {
    const { members } = await post("cluster/member/list");
    return [0, 1].every((id) => members[id].clientURLs[0] === `http://${clientAddress(id)}`);
  });

  for (const page of [address, `${address}/playground`, cluster.address(follower)]) {
    expect((await fetch(`http://${page}`)).headers.get("content-type")).toContain("text/html");
  }
  expect(await post("raftkv/Status")).toMatchObject({
    memberId: follower,
    members: [{ reachable: true }, { reachable: true }],
  });
  expect(await post("raftkv/Status", {}, { origin: "http://example.com" })).toMatchObject({ code: 7 });

  const frontEnd = stack.adopt(new RpcClient("FrontEnd", address), (client) => client.close());
  const store = stack.adopt(new RpcClient("KeyValueStore", address), (client) => client.close());
  const key = Buffer.from("key");
  const write = { key, value: Buffer.from("first"), clientId: 7, requestId: 1 };
  expect(await store.call("Put", write, 60_000)).toMatchObject({ success: false, code: "NOT_LEADER" });
  for (const each of [write, { key, value: Buffer.from("sécond") }, write]) {
    expect(await frontEnd.call("Put", each, 60_000)).toMatchObject({ error: "", code: "OK" });
  }
  expect(await frontEnd.call("Get", { key }, 60_000)).toMatchObject({
    value: Buffer.from("sécond"),
    found: true,
  });
  expect(await frontEnd.call("Put", {}, 60_000)).toMatchObject({
    wrongLeader: false,
    code: "INVALID_ARGUMENT",
  });

  const betweenServers = [...PRIVILEGE_CLASS_BY_PATH].flatMap(([path, kind]) =>
    kind === "raft" ? path.split("/").slice(2) : [],
  );
  for (const method of [...betweenServers, "CheckPeer"]) {
    await expect(store.call(method as "ping", {}, 60_000)).rejects.toMatchObject({ cause: { status: 12 } });
  }
});
