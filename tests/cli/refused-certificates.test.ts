/** What a command, the TypeScript client and `raftkv events` say about a client certificate that is refused. */
import { expect } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { connect } from "../../src/client/sdk/index.ts";
import { Deployment } from "../harness/deployment.ts";
import { issue, type Profile } from "../harness/issued-certificates.ts";
import { EXECUTABLE, realEtcd } from "../harness/programs.ts";
import { PATIENT } from "../harness/settings.ts";
import { waitFor } from "../harness/waiting.ts";
import { longTest } from "../long-test.ts";
import { needsProgram } from "../needs.ts";
import { raftkv, type Finished } from "./raftkv-process.ts";

interface RefusedClient {
  readonly directory: string;
  readonly reason: string;
}

/** Writes the directories server and root, and those of the clients that the server refuses. */
async function writeCertificates({ directory }: Deployment): Promise<readonly RefusedClient[]> {
  const ca = await issue(directory, "ca.pem", { isCa: true });
  const other = await issue(directory, "other-ca.pem", { isCa: true });
  const write = async (name: string, profile: Profile | null): Promise<string> => {
    await Bun.write(join(directory, name, "ca.crt"), readFileSync(ca.path));
    if (profile !== null) {
      const { path } = await issue(directory, `${name}.pem`, { issuer: ca, commonName: name, ...profile });
      for (const file of ["tls.crt", "tls.key"])
        await Bun.write(join(directory, name, file), readFileSync(path));
    }
    return join(directory, name);
  };
  await write("server", { hosts: ["127.0.0.1", "localhost"] });
  await write("root", { isOnlyForClients: true });
  return [
    { directory: await write("pay", { isExpired: true }), reason: "the certificate of pay has expired" },
    { directory: await write("eve", { issuer: other }), reason: "a trusted CA (the certificate of eve)" },
    { directory: await write("nobody", null), reason: "there was none" },
    {
      directory: await write("odd", { issuer: other, commonName: `a\u001b[2J b${"x".repeat(300)}` }),
      reason: "xxx...",
    },
  ];
}

function run(tls: string, address: string, ...args: readonly string[]): Promise<Finished> {
  return raftkv(args, { env: { RAFTKV_TLS: tls, RAFTKV_ADDRESS: address } });
}

longTest(
  "a refused certificate is no outage, and events name it, at a member and at a frontend",
  async () => {
    await using cluster = await Deployment.create({ settings: PATIENT });
    const clients = await writeCertificates(cluster);
    const frontend = cluster.launchFrontend("--tls", "server", "--start", "1");
    await waitFor("the frontend serves", () => frontend.output().includes("Ctrl-C"));
    const [both, dead] = [`${cluster.frontendAddress},${cluster.address(0)}`, cluster.address(1)];

    const commands = [["get", "k"], ["put", "k", "v"], ["status"], ["watch", "k"]];
    for (const [at, { directory, reason }] of clients.entries()) {
      const results = await Promise.all(
        [both, `${dead},${cluster.frontendAddress}`].map((address) =>
          run(directory, address, ...(commands[at] ?? [])),
        ),
      );
      for (const result of results)
        expect(result).toMatchObject({ exitCode: 5, stderr: expect.stringContaining(reason) });
    }
    const root = join(cluster.directory, "root");
    expect((await run(root, `${dead},${cluster.address(2)}`, "get", "k")).exitCode).toBe(3);

    const { stdout } = await run(root, cluster.frontendAddress, "events");
    for (const { reason } of clients) {
      const lines = stdout.split("\n").filter((line) => line.includes(reason));
      expect(lines.map((line) => /member 0|the frontend/.exec(line)?.[0]).toSorted()).toEqual([
        "member 0",
        "the frontend",
      ]);
    }
    expect(stdout).not.toContain("\u001b");

    const [ca = "", cert = ""] = ["ca.crt", "tls.crt"].map((file) =>
      readFileSync(join(cluster.directory, "pay", file), "utf8"),
    );
    const options = {
      endpoints: [dead, cluster.frontendAddress],
      tls: { ca, cert, key: cert },
      timeoutMs: 500,
    };
    const error = await waitFor("the frontend refuses the client in time", () =>
      connect(options).then(
        () => null,
        (found: Error) => (found.message.includes("of pay has expired") ? found : null),
      ),
    );
    expect(error).toMatchObject({ code: "unauthenticated" });
  },
);

needsProgram("go").longTest("etcd's refusal of a certificate is no outage either", async () => {
  await using cluster = await Deployment.create({ style: "etcd", program: await realEtcd("3.7"), tls: true });
  const [expired, ...others] = await writeCertificates(cluster);
  await cluster.start(0);
  const address = `${cluster.clientAddress(1)},${cluster.clientAddress(0)}`;
  const get = (client: RefusedClient | undefined) =>
    raftkv(["get", "k", "--address", address, "--tls", client?.directory ?? ""]);
  expect(await get(expired)).toMatchObject({
    exitCode: 5,
    stderr: expect.stringContaining("of pay has expired"),
  });
  for (const result of await Promise.all(others.slice(0, 2).map(get)))
    expect(result).toMatchObject({ exitCode: 5 });
});

longTest(
  "RAFTKV_TLS and RAFTKV_USER change no frontend, member or backup agent of the same shell",
  async () => {
    await using cluster = await Deployment.create({ settings: PATIENT });
    const command = [EXECUTABLE, "--start", "1", "--backup-to", "archive"];
    cluster.spawn("frontend", ["env", "RAFTKV_TLS=missing", "RAFTKV_USER=nobody", ...command]);
    await waitFor(
      "the archive has a base",
      () => [...new Bun.Glob("archive/*/base/*").scanSync(cluster.directory)].length > 0,
    );
    expect(await cluster.run("put", "k", "v")).toMatchObject({ code: 0 });
  },
);
