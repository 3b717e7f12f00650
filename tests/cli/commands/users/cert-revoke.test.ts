import { expect } from "bun:test";
import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { MAX_REVOCATION_TABLE_BYTES } from "../../../../src/engine/kv/auth/revocations.ts";
import { GrpcError } from "../../../../src/net/grpc/status.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { certificateIn } from "../../../harness/issued-certificates.ts";
import { earlierRelease, EXECUTABLE } from "../../../harness/programs.ts";
import { messageOf, tlsClient, TlsClients } from "../../../harness/tls-clients.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { call } from "../../../net/grpc/serving.ts";

const REVOKED = /the certificate of \w+ has been revoked \(id [0-9a-f]{20}\)/;

/** Returns "served" or the error of a serializable read on a new connection, once with gRPC and once with JSON. */
async function verdicts(cluster: Deployment, address: string, name: string): Promise<readonly string[]> {
  const directory = join(cluster.directory, name);
  const client = tlsClient(address, directory);
  const { error } = await call(client, "/etcdserverpb.KV/Range", messageOf(`${name}/k`, "", 0, 0, 0, 0, 1));
  client.close();
  const response = await fetch(`https://${address}/v3/kv/range`, {
    method: "POST",
    body: JSON.stringify({ key: btoa(`${name}/k`), serializable: true }),
    tls: certificateIn(directory),
    keepalive: false,
  });
  return [
    error instanceof GrpcError ? error.message : "served",
    response.ok ? "served" : await response.text(),
  ];
}

async function expectServed(cluster: Deployment, address: string, name: string): Promise<void> {
  await waitFor(
    `${address} serves ${name}`,
    async () => (await verdicts(cluster, address, name)).join() === "served,served",
  );
}

async function expectRevoked(cluster: Deployment, address: string, name: string): Promise<void> {
  expect(await verdicts(cluster, address, name)).toEqual([
    expect.stringMatching(REVOKED),
    expect.stringMatching(REVOKED),
  ]);
}

async function untilListening(cluster: Deployment, address: string): Promise<void> {
  const tls = certificateIn(join(cluster.directory, "guest"));
  await waitFor(`${address} listens`, async () => (await fetch(`https://${address}/version`, { tls })).ok);
}

/** Runs a command as root, and returns all of its output. */
async function asRoot(cluster: Deployment, address: string, ...args: readonly string[]): Promise<string> {
  const { stdout, stderr } = await cluster.run(...args, "--tls", "root", "--address", address);
  return stdout + stderr;
}

longTest(
  "B16: a revocation holds at members and a frontend, closes watches, outlasts StartRaft, and is taken back",
  async () => {
    await using cluster = await Deployment.create({ tls: true });
    await cluster.startFrontend();
    await cluster.startRaft(2);
    const front = cluster.frontendAddress;
    const addresses = [front, cluster.address(0), cluster.address(1)];
    const watches = await Promise.all(
      addresses.map(async (address) => {
        const body = JSON.stringify({ create_request: { key: btoa("k") } });
        const tls = certificateIn(join(cluster.directory, "alice"));
        const response = await fetch(`https://${address}/v3/watch`, { method: "POST", body, tls });
        return { ended: response.text().catch(() => "") };
      }),
    );
    expect(await asRoot(cluster, front, "cert", "revoke", "alice")).toMatch(
      /^revoked the certificate \w{20} of alice\n$/,
    );
    await Promise.all(watches.map(({ ended }) => ended));
    for (const address of addresses) {
      await expectRevoked(cluster, address, "alice");
      await expectServed(cluster, address, "guest");
    }
    expect(await asRoot(cluster, front, "events")).toMatch(REVOKED);
    expect(await asRoot(cluster, front, "cert", "revoke", "root")).toContain("that the caller uses");

    await cluster.startRaft(1);
    for (const address of addresses.slice(0, 2)) await expectRevoked(cluster, address, "alice");
    const [{ id }] = JSON.parse(await asRoot(cluster, front, "cert", "revoked", "--json")).revocations;
    expect(await asRoot(cluster, front, "cert", "unrevoke", id)).toStartWith("took back");
    for (const address of addresses.slice(0, 2)) await expectServed(cluster, address, "alice");
  },
);

longTest("cert revoke names the cause of each refusal, and changes nothing", async () => {
  await using cluster = await Deployment.create({ tls: true });
  await cluster.bootstrap([0]);
  await expectServed(cluster, cluster.address(0), "root");
  const bothIdAndPath = "a".repeat(20);
  cpSync(join(cluster.directory, "alice"), join(cluster.directory, bothIdAndPath), { recursive: true });
  await cluster.run("cert", "server", "10.0.0.9", "--out", "other");
  const cases: readonly (readonly [readonly string[], string])[] = [
    [["revoke"], "either one certificate, or --name"],
    [["revoke", "alice", "--name", "alice"], "either one certificate, or --name"],
    [["revoke", "bob"], "use --name bob"],
    [["revoke", bothIdAndPath], "both an id and a path"],
    [["revoke", "alice/tls.key"], "alice/tls.key has no certificate"],
    [["revoke", "raft_state"], "tls.crt cannot be read"],
    [["revoke", "alice/ca.crt"], "the certificate of a CA"],
    [["revoke", "server"], "that member server-0 uses"],
    [["revoke", "--name", "server"], "that member server-0 uses"],
    [["revoke", "other"], "a certificate for members"],
    [["revoke", "--name", "root"], "that the caller uses"],
    [["unrevoke", "alice"], "there is no such revocation"],
  ];
  for (const [args, cause] of cases)
    expect(await asRoot(cluster, cluster.address(0), "cert", ...args)).toContain(cause);
  const asGuest = await cluster.run(
    "cert",
    "revoke",
    "alice",
    "--tls",
    "guest",
    "--address",
    cluster.address(0),
  );
  expect(asGuest.stderr).toContain("needs the user root");
  expect(await asRoot(cluster, cluster.address(0), "cert", "revoked")).toBe("no certificate is revoked\n");
});

longTest(
  "B16: with etcd's flags, a revoked name holds after missing it, a restart, damage, a force and a restore",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", tls: true });
    const peers = [0, 1, 2];
    await cluster.bootstrap(peers);
    const [first, last] = [cluster.clientAddress(0), cluster.clientAddress(2)];
    await cluster.stop([2]);
    expect(await asRoot(cluster, first, "cert", "revoke", "--name", "alice")).toStartWith(
      "revoked all certificates of alice",
    );
    await expectRevoked(cluster, first, "alice");
    expect(await asRoot(cluster, first, "snapshot", "save", "backup.db")).toContain("backup.db");

    // Member 0 restarts without a leader. Member 2 has missed the revocation.
    await cluster.kill([0, 1]);
    cluster.launch(0, { peers });
    await untilListening(cluster, first);
    await expectRevoked(cluster, first, "alice");
    await cluster.start(2, { peers });
    await expectRevoked(cluster, last, "alice");
    await cluster.kill([0, 2]);

    writeFileSync(
      join(cluster.dataDirectory(2), "server_2", "log-0000000000000001.bin"),
      "damaged".repeat(100),
    );
    cluster.launch(2, { peers });
    await waitFor("member 2 waits", () => cluster.process(2).output().includes("rebuilding them"));
    // A waiting member leaves the handshakes of gRPC clients unanswered, so only JSON gets a verdict.
    await untilListening(cluster, last);
    const tls = certificateIn(join(cluster.directory, "alice"));
    const status = await fetch(`https://${last}/v3/raftkv/Status`, { method: "POST", body: "{}", tls });
    expect(await status.text()).toMatch(REVOKED);
    await cluster.kill([2]);

    await cluster.start(0, { flags: ["--force-new-cluster"] });
    await expectRevoked(cluster, first, "alice");
    await cluster.start(3, { flags: ["--restore=backup.db"] });
    await expectRevoked(cluster, cluster.clientAddress(3), "alice");
    await expectServed(cluster, cluster.clientAddress(3), "guest");
  },
);

longTest(
  "V1: revoking waits until no member runs release 0.8, and then works with authentication",
  async () => {
    await using cluster = await Deployment.create({ tls: true });
    const peers = [0, 1];
    await Promise.all([
      cluster.start(0, { peers }),
      cluster.start(1, { peers, program: earlierRelease("9f757db6") }),
    ]);
    await cluster.leader(2);
    await new TlsClients(cluster).addUsers();
    const revoke = (): Promise<string> => asRoot(cluster, cluster.address(0), "cert", "revoke", "alice");
    expect(await revoke()).toContain("the cluster version is 5, and revoking needs 6");
    await cluster.stop([1]);
    await cluster.start(1, { peers, program: EXECUTABLE });
    await expectServed(cluster, cluster.address(0), "alice");
    expect(await revoke()).toContain('run "raftkv upgrade finish"');
    await waitFor("the version rises", async () =>
      (await asRoot(cluster, cluster.address(0), "upgrade", "finish")).includes("is 6"),
    );
    expect(await revoke()).toStartWith("revoked");
    await expectRevoked(cluster, cluster.address(0), "alice");
  },
);

longTest(
  "B16: a certificate that is issued right after its name was revoked works, also at a frontend that only routes",
  async () => {
    await using cluster = await Deployment.create({ tls: true });
    for (const name of ["server", "root", "guest"])
      rmSync(join(cluster.directory, name), { recursive: true });
    await cluster.run("cert", "server", "127.0.0.1");
    for (const name of ["root", "guest", "pay"]) await cluster.run("cert", "client", name);
    cpSync(join(cluster.directory, "pay"), join(cluster.directory, "stolen"), { recursive: true });
    await cluster.bootstrap([0]);
    await expectServed(cluster, cluster.address(0), "pay");
    await cluster.call(0, "raftkv/RevokeCertificate", { name: "pay" });
    expect((await cluster.run("cert", "client", "pay")).stdout).toContain(
      "the previous certificate stays valid",
    );
    // Without the members' users files, the frontend must ask them.
    const config = join(cluster.directory, "config.ini");
    writeFileSync(config, readFileSync(config, "utf8").replace("raft_state", "elsewhere"));
    await cluster.startFrontend("--servers", cluster.address(0));
    for (const address of [cluster.frontendAddress, cluster.address(0)]) {
      await expectServed(cluster, address, "pay");
      await expectRevoked(cluster, address, "stolen");
    }
  },
);

longTest("the table of revocations has a bound in bytes, and a full one can be changed", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.bootstrap([0]);
  const change = (method: string, n: number): Promise<object> =>
    cluster.call(0, `raftkv/${method}Certificate`, { name: `${n}`.padStart(256, "0") });
  const capacity = Math.floor(MAX_REVOCATION_TABLE_BYTES / (256 + 64));
  await Promise.all(Array.from({ length: capacity }, (_, n) => change("Revoke", n)));
  await expect(change("Revoke", capacity)).rejects.toThrow("would exceed 262144 bytes");
  await change("Revoke", 0);
  await change("Unrevoke", 0);
  await change("Revoke", capacity);
});
