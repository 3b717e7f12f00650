import { expect } from "bun:test";
import { X509Certificate } from "node:crypto";
import { mkdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { PATIENT } from "../harness/settings.ts";
import { Deployment } from "../harness/deployment.ts";
import { afterLongTests, beforeLongTests } from "../long-hooks.ts";
import { longTest } from "../long-test.ts";
import { raftkv, spawnRaftkv } from "./raftkv-process.ts";

let at: Deployment;

beforeLongTests(async () => {
  at = await Deployment.create({ settings: PATIENT });
});

afterLongTests(() => at.close());

/** Runs raftkv in the directory, and returns what it prints. */
async function run(...args: readonly string[]): Promise<string> {
  const { stdout, stderr } = await raftkv(args, { cwd: at.directory });
  return stdout + stderr;
}

longTest("raftkv cert creates a CA, and certificates for servers and clients", async () => {
  expect(await run("cert", "client", "alice")).toContain("created a CA: keep ca/ca.key secret\n");
  expect(await run("cert", "server", "10.0.0.1,db.example.com")).toMatch(
    /^created server\/, valid until \d{4}-\d\d-\d\d: use it with --tls server\n$/,
  );
  const read = async (path: string) => new X509Certificate(await Bun.file(join(at.directory, path)).text());
  const [ca, server, alice] = [
    await read("ca/ca.crt"),
    await read("server/tls.crt"),
    await read("alice/tls.crt"),
  ];
  expect([server.verify(ca.publicKey), alice.verify(ca.publicKey)]).toEqual([true, true]);
  expect([server.checkIP("10.0.0.1"), server.checkHost("db.example.com")]).toEqual([
    "10.0.0.1",
    "db.example.com",
  ]);
  expect([server.checkIP("127.0.0.1"), alice.subject]).toEqual(["127.0.0.1", "CN=alice"]);
  for (const path of ["ca/ca.key", "server/tls.key", "alice/tls.key"]) {
    expect((await stat(join(at.directory, path))).mode & 0o777).toBe(0o600);
  }

  expect(await run("cert", "ca")).toContain("created a CA in ca/");
  const both = await Bun.file(join(at.directory, "ca/ca.crt")).text();
  expect(both.split("BEGIN CERTIFICATE")).toHaveLength(3);
  expect(both).toEndWith(ca.toString());
});

longTest(
  "with --tls, a cluster and its commands understand each other, and other clients learn what they need",
  async () => {
    // The CA was replaced, so that the servers must learn the new one first.
    await Bun.write(join(at.directory, "server/ca.crt"), Bun.file(join(at.directory, "ca/ca.crt")));
    await run("cert", "client", "root");
    const frontend = spawnRaftkv(["--start", "1", "--tls", "server"], { cwd: at.directory });
    try {
      const { value } = await frontend.stdout.getReader().read();
      expect(Buffer.from(value ?? []).toString()).toContain(" --tls server\n");
      const address = ["--address", at.frontendAddress];
      expect(await run("put", "k", "v", "--tls", "alice", ...address)).toBe("OK\n");
      const save = ["snapshot", "save", "backup.json", ...address];
      expect(await run(...save, "--tls", "alice")).toContain("StreamSnapshot needs the user root: ");
      expect(await run(...save, "--tls", "alice", "--secret", "./raft_state/secret")).toContain(
        "saved the state",
      );
      for (const certificate of ["root", "server"]) {
        expect(await run(...save, "--tls", certificate)).toContain("saved the state");
      }
      expect(await run("start-server", "1", "--tls", "alice", ...address)).toContain(
        "StartServer needs the user root: ",
      );
      expect(await run("start-server", "1", "--tls", "root", ...address)).toContain("server 1 is running");
      expect(await run("get", "k", ...address)).toBe(
        `raftkv: 127.0.0.1:${at.frontendPort}: this port accepts only connections with TLS: ` +
          "give your certificate with --tls DIRECTORY, or with --cacert, --cert and --key\n",
      );
      await mkdir(join(at.directory, "other"));
      await raftkv(["cert", "client", "bob"], { cwd: join(at.directory, "other") });
      await Bun.write(join(at.directory, "other/bob/ca.crt"), Bun.file(join(at.directory, "ca/ca.crt")));
      expect(await run("get", "k", "--tls", "other/bob", ...address)).toBe(
        `raftkv: 127.0.0.1:${at.frontendPort}: this port needs a client certificate: the certificate is not signed by a trusted CA (the certificate of bob)\n`,
      );
    } finally {
      frontend.kill("SIGTERM");
      await frontend.exited;
    }
  },
);
