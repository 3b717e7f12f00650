/** A running cluster changes to TLS, and then to other CAs, while a client writes. */
import { expect } from "bun:test";
import { join } from "node:path";
import {
  createCa,
  createCertificate,
  type CertificateWithKey,
} from "../../../src/cli/shared/certificates.ts";
import type { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { STATUS } from "../../../src/net/grpc/status.ts";
import { call, closeAll, newClient, onCleanUp } from "../../net/grpc/serving.ts";
import { Deployment } from "../../harness/deployment.ts";
import { PATIENT } from "../../harness/settings.ts";
import { messageOf, tlsClient } from "../../harness/tls-clients.ts";
import { SERVER_HOSTS, writeCertificate } from "../../harness/issued-certificates.ts";
import { waitFor } from "../../harness/waiting.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";

const TLS = ["--tls", "server"];
const SERVER = { commonName: "server", hosts: SERVER_HOSTS };
const CLIENT = { commonName: "client", hosts: [], validityDays: 1 };

let cluster: Deployment;
let oldCa: CertificateWithKey;
let newCa: CertificateWithKey;
let client: GrpcClient;
let writer: Promise<void>;
let writes = 0;
const failures: string[] = [];
const stop = new AbortController();

/** Writes until it is stopped. It retries only after UNAVAILABLE, which a restart of the frontend causes. */
async function write(): Promise<void> {
  while (!stop.signal.aborted) {
    const { error } = await call(client, "/etcdserverpb.KV/Put", messageOf("key"), { timeoutMs: 60_000 });
    if (error === null) writes += 1;
    else if (error.status !== STATUS.unavailable) failures.push(error.message);
    await Bun.sleep(20);
  }
}

async function moreWrites(): Promise<void> {
  const goal = writes + 2;
  await waitFor("the client writes", () => writes >= goal);
}

function clientWith(certificate: string): GrpcClient {
  const secure = tlsClient(cluster.frontendAddress, join(cluster.directory, certificate));
  onCleanUp(() => secure.close());
  return secure;
}

/** Replaces the files of the processes and of the client. */
async function install(ca: CertificateWithKey, trusted: string): Promise<void> {
  await writeCertificate(join(cluster.directory, "server"), ca, SERVER, trusted);
  await writeCertificate(join(cluster.directory, "client"), ca, CLIENT, trusted);
}

/** Returns the HTTP status that a client with a certificate of this CA gets. */
async function health(ca: CertificateWithKey, address = cluster.frontendAddress): Promise<number> {
  const tls = { ca: oldCa.cert + newCa.cert, ...(await createCertificate(ca, CLIENT)) };
  await Bun.sleep(100);
  return (await fetch(`https://${address}/health`, { tls, keepalive: false })).status;
}

async function restartServer(id: number, ca: CertificateWithKey): Promise<void> {
  await cluster.stop([id]);
  await moreWrites();
  cluster.launch(id, { flags: TLS });
  await waitFor(
    `server ${id} has a leader`,
    async () => (await health(ca, cluster.server(id).address)) === 200,
  );
}

async function restartFrontend(...flags: readonly string[]): Promise<void> {
  await cluster.stopFrontend("SIGTERM");
  cluster.launchFrontend("--servers", cluster.server(0).address, ...flags);
}

beforeLongTests(async () => {
  [oldCa, newCa] = [await createCa(), await createCa()];
  cluster = await Deployment.create({ settings: PATIENT });
  await install(oldCa, oldCa.cert);
  await cluster.bootstrap([0, 1, 2]);
  await restartFrontend();
  client = newClient(cluster.frontendPort);
  writer = write();
  await moreWrites();
});

afterLongTests(async () => {
  stop.abort();
  await closeAll();
  await cluster.close();
});

longTest(
  "no call fails while a cluster without TLS is restarted to accept TLS, and then to require it",
  async () => {
    for (const mode of ["optional", "required"]) {
      await cluster.writeConfig(`${PATIENT}\n[TLS]\nmode = ${mode}\n`);
      for (const id of [0, 1, 2]) await restartServer(id, oldCa);
      await restartFrontend(...TLS);
      await moreWrites();
      client = clientWith("client");
    }
    expect(failures).toEqual([]);
    await expect(cluster.server(0).call("Status", {}, 60_000)).rejects.toThrow(
      "this port accepts only connections with TLS",
    );
  },
);

longTest("a new CA and new certificates are used without a restart, and no call fails", async () => {
  await waitFor("the old CA is trusted", async () => (await health(oldCa)) === 200);
  expect(await health(newCa)).toBe(403);
  await install(oldCa, newCa.cert + oldCa.cert);
  await waitFor("both CAs are trusted", async () => (await health(newCa)) === 200);
  await waitFor("the old CA is still trusted", async () => (await health(oldCa)) === 200);
  await install(newCa, newCa.cert);
  await waitFor("the old CA is not trusted any more", async () => (await health(oldCa)) === 403);
  // New connections show that the other processes have the new files.
  client = clientWith("client");
  await restartServer(0, newCa);
  stop.abort();
  await writer;
  expect(failures).toEqual([]);
});

async function refusal(claim: string): Promise<string | undefined> {
  const metadata = [["raftkv-as", claim]] as const;
  return (await call(clientWith("public"), "/etcdserverpb.Auth/UserList", "", { metadata })).error?.message;
}

longTest("a CA that is only for clients makes nobody a server", async () => {
  await writeCertificate(join(cluster.directory, "public"), oldCa, SERVER);
  const peer = ["--peer-cert=server/tls.crt", "--peer-key=server/tls.key", "--peer-ca=server/ca.crt"];
  await restartFrontend("--tls", "public", ...peer);
  await waitFor("the frontend serves", async () => (await health(oldCa)) === 200);
  // Its certificate names a user, who is not root.
  expect(await refusal("server")).toBe("etcdserver: permission denied");
  expect(await refusal("user root")).toBe("etcdserver: user name is empty");
});
