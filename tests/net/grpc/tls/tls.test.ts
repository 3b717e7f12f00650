import { afterAll, afterEach, beforeAll, expect, test } from "bun:test";
import { ConnectionLimit } from "../../../../src/net/grpc/server/connection-limit.ts";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Duplex } from "node:stream";
import { connect as connectTls, type SecureVersion } from "node:tls";

import { Client, credentials } from "@grpc/grpc-js";
import {
  createCa,
  createCertificate,
  type CertificateWithKey,
} from "../../../../src/cli/shared/certificates.ts";
import {
  openPlaintextSocket,
  openTls,
  type ClientTls,
} from "../../../../src/net/grpc/client/client-socket.ts";
import { PREFACE } from "../../../../src/net/grpc/http2/connection.ts";
import type { ByteStream } from "../../../../src/net/grpc/tcp-socket.ts";
import { GrpcServer } from "../../../../src/net/grpc/server/server.ts";
import { RevocationList } from "../../../../src/net/grpc/tls/tls-admission.ts";
import { TlsCredentials } from "../../../../src/net/grpc/tls/tls-credentials.ts";
import { listenTls, type ServerTls } from "../../../../src/net/grpc/tls/tls-port.ts";
import { freePorts } from "../../../harness/free-ports.ts";
import { issue, revocationList } from "../../../harness/issued-certificates.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { call, closeAll, ECHO, newClient, onCleanUp, serverOptions } from "../serving.ts";
import { longTest } from "../../../long-test.ts";

const SUBJECT = { commonName: "test", hosts: ["localhost", "127.0.0.1"] };

let directory = "";
let ca: CertificateWithKey;
let certificate: CertificateWithKey;
let own: TlsCredentials;

beforeAll(async () => {
  directory = mkdtempSync(join(tmpdir(), "raftkv-tls-"));
  ca = await createCa();
  certificate = await createCertificate(ca, { ...SUBJECT, validityDays: 1 });
  const expired = await createCertificate(ca, { ...SUBJECT, validityDays: -0.5 });
  const files = {
    "ca.crt": ca.cert,
    "other-ca.crt": (await createCa()).cert,
    "own.crt": certificate.cert,
    "own.key": certificate.key,
    "expired.crt": expired.cert,
    "expired.key": expired.key,
  };
  for (const [name, text] of Object.entries(files)) await Bun.write(fileAt(name), text);
  own = newCredentials("ca.crt", "own");
});

afterAll(() => rmSync(directory, { recursive: true }));
afterEach(closeAll);

function fileAt(name: string): string {
  return join(directory, name);
}

/** `name` is that of a certificate and its key; null: there is none. */
function newCredentials(ca: string, name: string | null): TlsCredentials {
  const files = { ca: fileAt(ca), cert: name && fileAt(`${name}.crt`), key: name && fileAt(`${name}.key`) };
  return new TlsCredentials(files, (problem) => {
    throw new Error(problem);
  });
}

interface Port {
  readonly port: number;
  readonly refusals: readonly string[];
}

/** Starts a server that asks for client certificates, unless `options` say otherwise. null: without TLS. */
async function listen(options: Partial<ServerTls> | null = {}, host = "127.0.0.1"): Promise<Port> {
  const refusals: string[] = [];
  const server = new GrpcServer({
    ...serverOptions(),
    tls: options && { credentials: own, needsClientCertificate: true, allowsPlain: false, ...options },
    onClientRefused: (address, reason) => refusals.push(`${address}: ${reason}`),
  });
  const port = await freePorts(1);
  await server.listen([host], port);
  onCleanUp(() => server.close(0));
  return { port, refusals };
}

function openerOf(tls: ClientTls): (address: string) => ByteStream {
  return (address) => openTls(address, tls);
}

/** Returns the answer to a call with these credentials, or its error. */
async function echo(port: number, tls: TlsCredentials | null, host = "127.0.0.1"): Promise<string> {
  const open = tls === null ? openPlaintextSocket : openerOf({ credentials: tls, allowsPlain: false });
  const client = newClient(port, { open: () => open(`${host}:${port}`) });
  const { message, error } = await call(client, ECHO, "x");
  return message ?? error?.message ?? "";
}

function same(bytes: Buffer): Buffer {
  return bytes;
}

longTest("the server, the client, grpc-js and fetch understand each other over TLS", async () => {
  const { port, refusals } = await listen();
  const open = openerOf({ credentials: own, allowsPlain: false });
  const large = "x".repeat(3_000_000);
  expect((await call(newClient(port, { open }), ECHO, large)).message === large).toBe(true);

  const [root, key, cert] = [ca.cert, certificate.key, certificate.cert].map((text) => Buffer.from(text));
  const grpcJs = new Client(`localhost:${port}`, credentials.createSsl(root, key, cert));
  onCleanUp(() => grpcJs.close());
  const answer = await new Promise((resolve) => {
    grpcJs.makeUnaryRequest(ECHO, same, same, Buffer.from("x"), (error, value) => resolve(error ?? value));
  });
  expect(answer).toEqual(Buffer.from("x"));

  const tls = { ca: ca.cert, ...certificate };
  const response = await fetch(`https://localhost:${port}/health`, { tls });
  expect(await response.text()).toBe("not gRPC");
  expect(refusals).toEqual([]);
});

test("a client without a certificate of the CA learns why it is refused", async () => {
  const { port, refusals } = await listen();
  const refusal = "this port needs a client certificate: there was none";
  expect(await echo(port, newCredentials("ca.crt", null))).toBe(refusal);
  const response = await fetch(`https://localhost:${port}/health`, { tls: { ca: ca.cert } });
  expect([response.status, await response.text()]).toEqual([403, `${refusal}\n`]);
  expect(refusals).toEqual([`127.0.0.1: ${refusal}`, `127.0.0.1: ${refusal}`]);

  const stranger = await listen({ credentials: newCredentials("other-ca.crt", "own") });
  const untrusted =
    "this port needs a client certificate: the certificate is not signed by a trusted CA (the certificate of test)";
  expect(await echo(stranger.port, own)).toBe(untrusted);
  expect(stranger.refusals).toEqual([`127.0.0.1: ${untrusted}`]);

  const expired = "this port needs a client certificate: the certificate of test has expired";
  expect(await echo(port, newCredentials("ca.crt", "expired"))).toBe(expired);
  expect(refusals.at(-1)).toBe(`127.0.0.1: ${expired}`);

  const open = await listen({ needsClientCertificate: false });
  expect(await echo(open.port, newCredentials("ca.crt", null))).toBe("x");
});

test("a client does not talk to a server whose certificate is expired, of another CA or for another host", async () => {
  const { port } = await listen();
  const address = `127.0.0.1:${port}`;
  const untrusted = "the certificate is not signed by a trusted CA";
  const failures: string[][] = [];
  const open = openerOf({
    credentials: newCredentials("other-ca.crt", null),
    allowsPlain: false,
    onFailure: (...failure) => failures.push(failure),
  });
  const { error } = await call(newClient(port, { open }), ECHO, "x");
  expect(error?.message).toBe(`cannot reach ${address}: ${untrusted}`);
  expect(failures).toEqual([[address, untrusted]]);
  const expired = await listen({ credentials: newCredentials("ca.crt", "expired") });
  expect(await echo(expired.port, own)).toEndWith(": the certificate of test has expired");
  const elsewhere = await listen({}, "127.0.0.2");
  expect(await echo(elsewhere.port, own, "127.0.0.2")).toMatch(
    /does not match 127.0.0.2: it is valid for .*127.0.0.1/,
  );
});

test("a client that leaves during the handshake is not logged, but one that objects to the certificate is", async () => {
  const { port, refusals } = await listen();
  // A fatal alert bad_certificate, as Go sends it.
  for (const last of [Buffer.alloc(0), Buffer.from("1503030002022a", "hex")]) {
    const socket = connect(port, "127.0.0.1").on("error", () => {});
    const relay = new Duplex({ read() {}, write: (bytes: Buffer, _, done) => socket.write(bytes, done) });
    const client = connectTls({ socket: relay, maxVersion: "TLSv1.2" }).on("error", () => {});
    await once(socket, "data");
    await once(socket.end(last), "close");
    client.destroy();
  }
  await waitFor("the server has noticed", () => refusals.length > 0);
  expect(refusals).toEqual(["127.0.0.1: the other side does not trust the certificate of this process"]);
});

test("a client does not talk to a server whose certificate, or its issuer, is revoked", async () => {
  const root = await issue(directory, "root", { isCa: true });
  const branch = await issue(directory, "branch", { issuer: root, isCa: true });
  const member = await issue(directory, "member", { issuer: branch, hosts: SUBJECT.hosts });
  const files = new TlsCredentials({ ca: root.path, cert: member.path, key: member.path }, () => {});
  const { port } = await listen({ credentials: files });
  const answers: string[] = [];
  for (const listed of [[], [member], [branch]]) {
    await Bun.write(fileAt("crl"), await revocationList(root, listed));
    const revoked = new RevocationList(fileAt("crl"));
    const open = openerOf({ credentials: files, allowsPlain: false, revoked });
    const { message, error } = await call(newClient(port, { open }), ECHO, "x");
    answers.push(message ?? error?.message ?? "");
  }
  expect(answers).toEqual(["x", expect.stringMatching(/is revoked$/), expect.stringMatching(/is revoked$/)]);
});

test("with TLS on one side only, both sides learn what is wrong", async () => {
  const secure = await listen();
  const refusal = "this port accepts only connections with TLS";
  expect(await echo(secure.port, null)).toBe(refusal);
  expect(secure.refusals).toEqual([`127.0.0.1: ${refusal}`]);
  const plain = await listen(null);
  expect(await echo(plain.port, own)).toBe(
    `cannot reach 127.0.0.1:${plain.port}: the other side does not use TLS`,
  );
  expect(plain.refusals).toEqual(["127.0.0.1: the client uses TLS, but this port does not"]);
});

test("while a cluster changes to TLS, clients and servers with and without it understand each other", async () => {
  const both = await listen({ allowsPlain: true });
  expect(await echo(both.port, null)).toBe("x");
  expect(await echo(both.port, own)).toBe("x");
  const plain = await listen(null);
  const open = openerOf({ credentials: own, allowsPlain: true });
  // The first attempt shows that the server has no TLS.
  await call(newClient(plain.port, { open }), ECHO, "x");
  expect((await call(newClient(plain.port, { open }), ECHO, "x")).message).toBe("x");
});

test("connections without a certificate cannot keep out a client that has one", async () => {
  const tls = { credentials: own, needsClientCertificate: true, allowsPlain: false };
  const server = new GrpcServer({ ...serverOptions(), tls, connectionLimit: new ConnectionLimit(2, 0) });
  const port = await freePorts(1);
  await server.listen(["127.0.0.1"], port);
  onCleanUp(() => server.close(0));
  const intruders = ["", PREFACE].map((start) => {
    const socket = connect(port, "127.0.0.1").on("error", () => {});
    return new Promise((resolve) => socket.on("connect", () => socket.write(start, resolve)));
  });
  await Promise.all(intruders);
  expect([await echo(port, own), await echo(port, own)]).toEqual(["x", "x"]);
  expect(await echo(port, own)).toStartWith("cannot reach");
});

test("handshakes that arrive together do not all run in one turn of the event loop", async () => {
  const events: string[] = [];
  const slow = {
    get context() {
      events.push("handshake");
      setImmediate(() => events.push("turn"));
      Bun.sleepSync(6);
      return own.context;
    },
    trustedCaCertificates: own.trustedCaCertificates,
  };
  const { port } = await listen({ credentials: slow as TlsCredentials });
  const answers = await Promise.all(Array.from({ length: 8 }, () => echo(port, own)));
  expect(answers.join("")).toBe("xxxxxxxx");
  expect(events.join(" ")).not.toContain("handshake ".repeat(4));
});

test("only the first 4 KiB of a refused connection are parsed", async () => {
  const port = await freePorts(1);
  const tls = { credentials: own, needsClientCertificate: true, allowsPlain: false };
  for (const open of [
    openPlaintextSocket,
    openerOf({ credentials: newCredentials("ca.crt", null), allowsPlain: false }),
  ]) {
    let parsed = 0;
    const accept = (socket: ByteStream): void =>
      void socket.on("data", (bytes: Buffer) => (parsed += bytes.length));
    const listener = listenTls("127.0.0.1", port, accept, tls);
    open(`127.0.0.1:${port}`)
      .on("error", () => {})
      .write(Buffer.alloc(100_000));
    await waitFor("bytes arrive", () => parsed >= 4096);
    listener.stop(true);
    expect(parsed).toBe(4096);
  }
});

test("TLS 1.2 is accepted, and older versions are not", async () => {
  const { port } = await listen();
  const handshake = (version: SecureVersion): Promise<unknown> => {
    const socket = connectTls({
      host: "127.0.0.1",
      port,
      ca: ca.cert,
      minVersion: version,
      maxVersion: version,
    });
    return once(socket, "secureConnect").finally(() => socket.destroy());
  };
  await handshake("TLSv1.2");
  await expect(handshake("TLSv1.1")).rejects.toThrow(/protocol.version/i);
});

test("files that cannot be used are named", () => {
  expect(() => newCredentials("missing.crt", "own")).toThrow(/missing\.crt cannot be used for TLS: ENOENT/);
  expect(() => newCredentials("own.key", "own")).toThrow(/own\.key cannot be used for TLS: /);
  const files = { ca: fileAt("ca.crt"), cert: fileAt("own.crt"), key: fileAt("expired.key") };
  expect(() => new TlsCredentials(files, () => {})).toThrow(/expired\.key is not the key of \S+own\.crt$/);
});

test("damage within a connection closes it, and nothing else", async () => {
  const { port } = await listen();
  const link = await tamperingLink(port);
  const open = openerOf({ credentials: own, allowsPlain: false });
  const client = newClient(port, { open: () => open(`127.0.0.1:${link.port}`) });
  expect((await call(client, ECHO, "x")).message).toBe("x");
  link.tamper();
  expect((await call(client, ECHO, "x", { timeoutMs: 5000 })).error).not.toBeNull();
  expect(await echo(port, own)).toBe("x");
});

/** Passes everything on to `port`, and on request bytes that are not from the client. */
async function tamperingLink(port: number): Promise<{ readonly port: number; tamper(): void }> {
  const upstream = connect(port, "127.0.0.1").on("error", () => {});
  const listener = Bun.listen({
    hostname: "127.0.0.1",
    port: 0,
    socket: {
      open: (socket) => {
        upstream.on("data", (bytes) => socket.write(bytes));
        upstream.on("close", () => socket.end());
      },
      data: (_, bytes) => void upstream.write(bytes),
    },
  });
  onCleanUp(() => {
    upstream.destroy();
    listener.stop(true);
  });
  return {
    port: listener.port,
    tamper: () => upstream.write(Buffer.concat([Buffer.from("1703030010", "hex"), Buffer.alloc(16)])),
  };
}
