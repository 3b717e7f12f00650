/** No backup holds the key that signs tokens, and yet all members accept each token (B14). */
import { expect, test } from "bun:test";
import { createHmac } from "node:crypto";
import { mkdirSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { TokenSecrets } from "../../src/auth/token-secrets.ts";
import { connect } from "../../src/client/sdk/index.ts";
import { AuthState, retiredTokenKey } from "../../src/engine/kv/auth/auth-state.ts";
import { OsFileSystem } from "../../src/engine/storage/fs/os-file-system.ts";
import { withDerivedTokenKey } from "../../src/engine/storage/recovery/restored-state.ts";
import { loadLatestUsers, loadSigningKeys, saveUsers } from "../../src/engine/storage/users-file.ts";
import { runCommand } from "../cli/command-answer.ts";
import { earlierRelease, EXECUTABLE } from "../harness/programs.ts";
import { Deployment } from "../harness/deployment.ts";
import { waitFor } from "../harness/waiting.ts";
import { longTest } from "../long-test.ts";

const ROOT = { name: "root", password: "password" };
const LOGIN = "--user=root:password";
const fs = new OsFileSystem();

async function enableAuthentication(cluster: Deployment): Promise<void> {
  await cluster.call(0, "auth/user/add", ROOT);
  await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
  await cluster.call(0, "auth/enable");
}

async function logIn(cluster: Deployment, n: number): Promise<string> {
  return ((await cluster.call(n, "auth/authenticate", ROOT)) as { readonly token?: string }).token ?? "";
}

function signedWith(key: string, token: string): string {
  const [claim = ""] = token.split(".");
  return `${claim}.${createHmac("sha256", key).update(claim).digest("base64url")}`;
}

/** Resolves to "accepted", or to the error of a read. */
function use(cluster: Deployment, n: number, token: string): Promise<string> {
  return useAt(cluster.clientUrl(n), token);
}

async function useAt(url: string, token: string): Promise<string> {
  const request = { method: "POST", headers: { authorization: token }, body: '{"key":"aw=="}' };
  const response = await fetch(`${url}/v3/kv/range`, request);
  return response.ok ? "accepted" : response.text();
}

/** Resolves to the key in the replicated state, with which release 0.7 signs tokens. */
async function replicatedKeyOf(cluster: Deployment): Promise<string> {
  return (await loadLatestUsers(fs, cluster.dataDirectory(0))).tokenKey ?? "";
}

longTest(
  "B14: no snapshot and no archive holds the key that signs tokens, also after a restore",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const at = (name: string): string => join(cluster.directory, name);
    const address = ["--address", cluster.clientAddress(0), LOGIN];
    const archived = (kind: string): readonly Buffer[] =>
      readdirSync(at("archive"), { recursive: true, encoding: "utf8" })
        .filter((path) => new RegExp(`/${kind}/.*\\.v\\d$`).test(path))
        .map((path) => Bun.zstdDecompressSync(readFileSync(at(`archive/${path}`))));
    await cluster.start(0);
    await cluster.call(0, "kv/put", { key: "aw==" });
    await cluster.call(0, "auth/user/add", ROOT);
    await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
    cluster.spawn("agent", [EXECUTABLE, "backup", "run", "archive", "--secret=m0.etcd/secret", ...address]);
    await waitFor("the archive has a base", () => archived("base").length > 0);
    await cluster.call(0, "auth/enable");
    const token = await logIn(cluster, 0);
    const replicatedKey = await replicatedKeyOf(cluster);
    await cluster.run("put", "k", "v", ...address);
    await waitFor("the archive has AuthEnable", () =>
      archived("log").some((log) => log.includes(replicatedKey)),
    );
    await cluster.process("agent").stop("SIGKILL");
    expect((await cluster.run("snapshot", "save", "own.backup", ...address)).code).toBe(0);
    const request = { method: "POST", headers: { authorization: token }, body: "{}" };
    const stream = await (await fetch(`${cluster.clientUrl(0)}/v3/maintenance/snapshot`, request)).text();
    const blobs = Array.from(stream.matchAll(/"blob":"([^"]*)"/g), ([, blob = ""]) =>
      Buffer.from(blob, "base64"),
    );
    const snapshots = [readFileSync(at("own.backup")), Buffer.concat(blobs)];
    expect(snapshots.map((bytes) => bytes.includes(replicatedKey))).toEqual([true, true]);

    const [key = ""] = await loadSigningKeys(fs, cluster.dataDirectory(0), replicatedKey);
    expect(signedWith(key, token)).toBe(token);
    for (const bytes of [...snapshots, ...archived("base"), ...archived("log")])
      expect(bytes.includes(key)).toBe(false);
    expect(await use(cluster, 0, signedWith(replicatedKey, token))).toContain("invalid auth token");

    await cluster.stop([0]);
    rmSync(cluster.dataDirectory(0), { recursive: true });
    await cluster.start(0, { flags: ["--restore=own.backup"] });
    const later = await logIn(cluster, 0);
    expect(await use(cluster, 0, later)).toBe("accepted");
    for (const known of [key, replicatedKey, await replicatedKeyOf(cluster)])
      expect(await use(cluster, 0, signedWith(known, later))).toContain("invalid auth token");
  },
);

longTest(
  "B14: a token is valid at all members, after all have crashed, and at one that lost its disk",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const peers = [0, 1, 2];
    const useEverywhere = (token: string) => Promise.all(peers.map((n) => use(cluster, n, token)));
    const accepted = peers.map(() => "accepted");
    await cluster.bootstrap(peers);
    await enableAuthentication(cluster);
    const token = await logIn(cluster, 1);
    expect(await useEverywhere(token)).toEqual(accepted);
    await cluster.kill(peers);
    await cluster.bootstrap(peers);
    expect(await useEverywhere(token)).toEqual(accepted);
    await cluster.kill([2]);
    rmSync(cluster.dataDirectory(2), { recursive: true });
    await cluster.start(2, { peers, flags: ["--auto-rejoin"] });
    expect(await useEverywhere(token)).toEqual(accepted);
  },
);

test("B14: the key of 0.7 is taken neither from the files of 0.8 nor from its members", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const root = { passwordHash: null, passwordRevision: 2, roles: ["root"] };
  const tokenKey = retiredTokenKey("old");
  const auth = new AuthState({
    revocations: [],
    revision: 3,
    tokenKey,
    users: new Map([["root", root]]),
    roles: new Map(),
  });
  await saveUsers(fs, cluster.directory, { clusterId: "c", serverId: 0 }, auth, ["secret", "old"]);
  expect(await loadSigningKeys(fs, cluster.directory, tokenKey)).toEqual(["secret"]);
  expect(await loadSigningKeys(fs, cluster.directory, "another")).toEqual([]);
  const secrets = new TokenSecrets();
  secrets.replace(tokenKey, ["secret", "old"]);
  expect(secrets.of(tokenKey)).toEqual(["secret"]);
});

longTest.each([
  ["a start", []],
  ["0.8", []],
  ["a force", ["--force-new-cluster"]],
  ["a restore", ["--restore=old.backup"]],
] as const)(
  "B14: after %s, neither the key of 0.7 nor one that follows from it verifies a token",
  async (way, flags) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const save = ["snapshot", "save", "--address", cluster.clientAddress(0), LOGIN];
    await cluster.start(0, { program: earlierRelease("fe22a866") });
    await enableAuthentication(cluster);
    const oldToken = await logIn(cluster, 0);
    const inBackups = await loadLatestUsers(fs, cluster.dataDirectory(0));
    const oldKey = await replicatedKeyOf(cluster);
    expect(signedWith(oldKey, oldToken)).toBe(oldToken);
    expect((await cluster.run(...save, "old.backup")).code).toBe(0);
    await cluster.stop([0]);
    const keptTokens: string[] = [];
    if (way === "0.8") {
      await cluster.start(0, { program: earlierRelease("9f757db6") });
      await waitFor("the version rises", async () => (await cluster.status(0)).clusterVersion === 5);
      keptTokens.push(await logIn(cluster, 0));
      expect(await use(cluster, 0, oldToken)).toBe("accepted");
      await cluster.stop([0]);
    }
    if (way === "a restore") rmSync(cluster.dataDirectory(0), { recursive: true });
    await cluster.start(0, { flags: [...flags] });
    const token = await logIn(cluster, 0);
    expect((await cluster.run(...save, "new.backup")).code).toBe(0);
    expect(readFileSync(join(cluster.directory, "new.backup")).includes(oldKey)).toBe(false);
    await cluster.kill([0]);
    await cluster.start(0);
    for (const each of [token, ...keptTokens]) expect(await use(cluster, 0, each)).toBe("accepted");
    const derivedKey = withDerivedTokenKey(inBackups, (await cluster.status(0)).clusterId).tokenKey ?? "";
    for (const key of [oldKey, derivedKey, await replicatedKeyOf(cluster)])
      expect(await use(cluster, 0, signedWith(key, token))).toContain("invalid auth token");
  },
);

longTest("B14: the key that snapshot restore derives from a backup verifies no token", async () => {
  await using source = await Deployment.create({ style: "etcd" });
  await source.start(0);
  await enableAuthentication(source);
  await source.run("snapshot", "save", "backup", "--address", source.clientAddress(0), LOGIN);
  const inBackup = await loadLatestUsers(fs, source.dataDirectory(0));
  await using cluster = await Deployment.create();
  const paths = [join(source.directory, "backup"), join(cluster.directory, "raft_state")];
  expect((await runCommand(["snapshot", "restore", ...paths, "--servers=1"])).exitCode).toBe(0);
  await cluster.startFrontend("--start=1");
  const token = await waitFor("root logs in", () => logIn(cluster, 0));
  await waitFor("the version is 5", async () => ((await cluster.status(0)).clusterVersion ?? 0) >= 5);
  const derivedKey = withDerivedTokenKey(inBackup, (await cluster.status(0)).clusterId).tokenKey ?? "";
  expect(await use(cluster, 0, token)).toBe("accepted");
  expect(await use(cluster, 0, signedWith(derivedKey, token))).toContain("invalid auth token");
});

longTest("B14: a cluster that StartRaft begins with the users of 0.7 saves its secret", async () => {
  await using cluster = await Deployment.create();
  const root = { passwordHash: null, passwordRevision: 2, roles: ["root"] };
  const users = new Map([["root", root]]);
  const auth = new AuthState({ revocations: [], revision: 3, tokenKey: "k", users, roles: new Map() });
  const stateDir = join(cluster.directory, "raft_state");
  mkdirSync(stateDir);
  await saveUsers(fs, stateDir, { clusterId: "c", serverId: 0 }, auth);
  await cluster.startFrontend("--start=1");
  await waitFor("a secret is saved", async () => (await loadSigningKeys(fs, stateDir, "k")).length > 0);
  expect(await loadSigningKeys(fs, stateDir, "k")).not.toContain("k");
});

longTest(
  "B14: replace-key ends all tokens at members and frontends, and a client logs in again",
  async () => {
    await using cluster = await Deployment.create();
    const peers = [0, 1, 2];
    await cluster.startFrontend("--start=3");
    const address = cluster.frontendAddress;
    const replaceKey = (...flags: readonly string[]) =>
      cluster.run("auth", "replace-key", "--address", address, ...flags);
    expect((await replaceKey()).stderr).toContain("authentication is disabled");
    await waitFor("a leader", () => cluster.call(0, "auth/user/add", { name: "alice", password: "a" }));
    await enableAuthentication(cluster);
    await using client = await connect({ endpoints: [address], user: "root", password: "password" });
    await client.put("k", "before");
    const token = await logIn(cluster, 0);
    const stateDir = join(cluster.directory, "raft_state");
    const [secret = ""] = await loadSigningKeys(
      fs,
      stateDir,
      (await loadLatestUsers(fs, stateDir)).tokenKey ?? "",
    );
    const urls = [`http://${address}`, ...peers.map((n) => cluster.clientUrl(n))];
    const useEverywhere = (each: string) => Promise.all(urls.map((url) => useAt(url, each)));
    expect((await replaceKey("--user=alice:a")).stderr).toContain("root");
    expect(await useEverywhere(signedWith(secret, token))).toEqual(urls.map(() => "accepted"));

    expect(await replaceKey(LOGIN)).toMatchObject({ code: 0 });
    const later = await logIn(cluster, 1);
    for (const each of [token, signedWith(secret, later)])
      expect(await useEverywhere(each)).toEqual(
        urls.map(() => expect.stringContaining("invalid auth token")),
      );
    expect(await useEverywhere(later)).toEqual(urls.map(() => "accepted"));
    await client.put("k", "after");
    // The frontend verifies the token of this call itself.
    const request = { method: "POST", headers: { authorization: token }, body: '{"id":2}' };
    expect(await (await fetch(`http://${address}/v3/raftkv/StopServer`, request)).text()).toContain(
      "invalid auth token",
    );
    const { stdout } = await cluster.run("events", "--address", address, LOGIN);
    expect(stdout).toContain("the key that signs tokens was replaced");
    expect(stdout).not.toContain("authentication was disabled");
  },
);

longTest("V1: replace-key waits for cluster version 6 while a member runs 0.8", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const peers = [0, 1];
  await Promise.all([
    cluster.start(0, { peers }),
    cluster.start(1, { peers, program: earlierRelease("9f757db6") }),
  ]);
  await enableAuthentication(cluster);
  const token = await logIn(cluster, 0);
  const replaceKeyAt = (n: number) =>
    cluster.run("auth", "replace-key", "--address", cluster.clientAddress(n), LOGIN);
  expect((await replaceKeyAt(0)).stderr).toContain("the cluster version is 5, and replacing the key needs 6");
  expect((await replaceKeyAt(1)).stderr).toContain("of this release");
  for (const n of peers) expect(await use(cluster, n, token)).toBe("accepted");
});
