import { afterAll, afterEach, expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DAY_MS } from "../../../../src/base/time.ts";
import { openTls } from "../../../../src/net/grpc/client/client-socket.ts";
import { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import type { ByteStream } from "../../../../src/net/grpc/tcp-socket.ts";
import { certificateIdOf } from "../../../../src/net/grpc/tls/certificate-id.ts";
import { certifiedConnectionsOf } from "../../../../src/net/grpc/tls/certified-connections.ts";
import { RevocationList } from "../../../../src/net/grpc/tls/tls-admission.ts";
import { TlsCredentials } from "../../../../src/net/grpc/tls/tls-credentials.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { issue, revocationList, SERVER_HOSTS, type Issued } from "../../../harness/issued-certificates.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { call, closeAll, ECHO, newClient, onCleanUp, serverOptions } from "../serving.ts";

const directory = mkdtempSync(join(tmpdir(), "raftkv-certified-"));
afterAll(() => rmSync(directory, { recursive: true }));
afterEach(closeAll);

const inDays = (days: number): Date => new Date(Date.now() + days * DAY_MS);

/** Connects the client "pay", whose certificate has the CAs "branch" and "root", and makes one call. */
async function connected({ leafDays = 30, branchDays = 30 } = {}) {
  const root = await issue(directory, "root", { isCa: true });
  const branch = await issue(directory, "branch", { issuer: root, isCa: true, notAfter: inDays(branchDays) });
  const pay = await issue(directory, "pay", { issuer: branch, notAfter: inDays(leafDays) });
  const member = await issue(directory, "member", { issuer: root, hosts: SERVER_HOSTS });
  const crl = join(directory, "crl");
  await Bun.write(crl, await revocationList(root, []));
  const settingsOf = ({ path }: Issued) => ({
    credentials: new TlsCredentials({ ca: root.path, cert: path, key: path }, () => {}),
    allowsPlain: false,
    revoked: new RevocationList(crl),
  });
  const [serverTls, clientTls] = [{ ...settingsOf(member), needsClientCertificate: true }, settingsOf(pay)];
  const dropped: string[] = [];
  const server = new GrpcServer({
    ...serverOptions(),
    tls: serverTls,
    onConnectionDropped: (_, reason) => dropped.push(reason),
  });
  const port = await freePorts(1);
  await server.listen(["127.0.0.1"], port);
  onCleanUp(() => server.close(0));
  const sockets: ByteStream[] = [];
  const open = (): ByteStream => {
    const socket = openTls(`127.0.0.1:${port}`, clientTls);
    sockets.push(socket);
    return socket;
  };
  const client = newClient(port, { open });
  const echo = async (): Promise<string> => {
    const { message, error } = await call(client, ECHO, "x");
    return message ?? error?.message ?? "";
  };
  expect(await echo()).toBe("x");
  return {
    issued: { root, branch, pay, member },
    atServer: certifiedConnectionsOf(serverTls),
    atClient: certifiedConnectionsOf(clientTls),
    crl,
    dropped,
    echo,
    untilClosed: () => waitFor("the connection closes", () => sockets[0]?.destroyed),
    async expectOpen(): Promise<void> {
      expect(await echo()).toBe("x");
      expect([sockets.length, dropped]).toEqual([1, []]);
    },
    revokedText: `the certificate of pay has been revoked (id ${certificateIdOf(new X509Certificate(pay.chain))})`,
  };
}

test.each([
  [{ leafDays: 2 }, "the certificate of pay has expired"],
  [{ branchDays: 2 }, "the certificate of pay has expired with its CA branch"],
])("B17: a connection with %j ends at the expiry, and not before", async (days, reason) => {
  const { atServer, dropped, echo, expectOpen, untilClosed } = await connected(days);
  atServer.check(inDays(1.99).getTime());
  await expectOpen();
  atServer.check(inDays(2.01).getTime());
  await untilClosed();
  expect(dropped).toEqual([reason]);
  // The real clock is before the expiry, so this stands for a renewed certificate.
  expect(await echo()).toBe("x");
});

test("B17: neither an expiry nor the cluster's revocation ends a connection between members", async () => {
  const { atServer, atClient, expectOpen } = await connected();
  atServer.setPolicy({ isMember: () => true, isRevoked: () => true });
  for (const side of [atServer, atServer, atClient, atClient]) side.check(inDays(9999).getTime());
  await expectOpen();
});

test.each([undefined, async () => {}])(
  "B17: the cluster's revocation closes a connection, and refuses the next",
  async (refresh) => {
    const { atServer, dropped, echo, untilClosed, revokedText } = await connected();
    atServer.setPolicy({ isMember: () => false, isRevoked: () => true, ...(refresh && { refresh }) });
    expect(dropped).toEqual([revokedText]);
    await untilClosed();
    expect(await echo()).toBe(revokedText);
  },
);

test.each([
  ["pay", "atServer"],
  ["branch", "atServer"],
  ["member", "atClient"],
] as const)(
  "B17: a revocation list with %s closes the connection %s, even a member's",
  async (name, side) => {
    const setup = await connected();
    setup[side].setPolicy({ isMember: () => true, isRevoked: () => false });
    await Bun.write(setup.crl, await revocationList(setup.issued.root, [setup.issued[name]]));
    setup[side].check(Date.now());
    await setup.untilClosed();
    if (side === "atServer") expect(setup.dropped).toEqual([setup.revokedText]);
  },
);

test.each(["names another certificate", "is damaged", "is missing"])(
  "B17: a revocation list that %s closes nothing",
  async (how) => {
    const { atServer, atClient, crl, issued, expectOpen } = await connected();
    const list = await revocationList(issued.root, [
      await issue(directory, "other", { issuer: issued.root }),
    ]);
    if (how === "is missing") rmSync(crl);
    else await Bun.write(crl, how === "is damaged" ? list.subarray(0, 40) : list);
    for (const side of [atServer, atClient]) side.check(Date.now());
    await expectOpen();
  },
);
