/** Every call of rights.ts, over real connections, by every kind of caller. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createCa, createCertificate, type CertificateSubject } from "../../src/cli/shared/certificates.ts";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../src/net/dialer.ts";
import { openTls } from "../../src/net/grpc/client/client-socket.ts";
import type { GrpcClient } from "../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../src/net/grpc/message.ts";
import type { Metadata } from "../../src/net/grpc/metadata.ts";
import type { ServerCall } from "../../src/net/grpc/server/server-call.ts";
import { GrpcServer } from "../../src/net/grpc/server/server.ts";
import { GrpcError, STATUS } from "../../src/net/grpc/status.ts";
import { TlsCredentials } from "../../src/net/grpc/tls/tls-credentials.ts";
import { createUnaryMethod } from "../../src/net/grpc/server/unary-method.ts";
import { createClusterSecret, recordListenStart } from "../../src/auth/cluster-secret.ts";
import { AUTH_DISABLED_VIEW, type UserAuthView, type AuthGuardOptions } from "../../src/auth/guard.ts";
import { cachedIdentityOf, type CallerIdentity, Authenticator } from "../../src/auth/identity.ts";
import {
  PRIVILEGE_CLASS_BY_PATH,
  REQUIRED_PRIVILEGES,
  type PrivilegeLevel,
} from "../../src/auth/call-rights.ts";
import { freePorts } from "../harness/free-ports.ts";
import { call, closeAll, newClient, onCleanUp, serverOptions } from "../net/grpc/serving.ts";
import { PLAINTEXT, servingGuard } from "./serving-guard.ts";
import { longTest } from "../long-test.ts";

const CERTIFICATES: Readonly<Record<string, Omit<CertificateSubject, "validityDays">>> = {
  server: { commonName: "server", hosts: ["127.0.0.1"] },
  alice: { commonName: "alice", hosts: [] },
  root: { commonName: "root", hosts: [] },
};

/** Users whose tokens are their names. */
const USERS: UserAuthView = {
  isEnabled: true,
  hasUser: () => true,
  isRoot: (user) => user === "root",
  userForToken(token) {
    if (token === "alice" || token === "root") return token;
    throw new GrpcError(STATUS.unauthenticated, "etcdserver: invalid auth token");
  },
};

const directory = mkdtempSync(join(tmpdir(), "raftkv-rights-"));
const authenticator = new Authenticator({
  dialer: ANONYMOUS_PLAINTEXT_DIALER,
  clusterSecretPath: at("secret"),
});
const serverCredentials = authenticator.privilegedDialer.credentials;
const credentials = new Map<string, TlsCredentials>();

function at(name: string): string {
  return join(directory, name);
}

beforeAll(async () => {
  const ca = await createCa();
  await Bun.write(at("ca.crt"), ca.cert);
  for (const [name, subject] of Object.entries(CERTIFICATES)) {
    const { cert, key } = await createCertificate(ca, { ...subject, validityDays: 1 });
    await Bun.write(at(`${name}.crt`), cert);
    await Bun.write(at(`${name}.key`), key);
    const files = { ca: at("ca.crt"), cert: at(`${name}.crt`), key: at(`${name}.key`) };
    credentials.set(name, new TlsCredentials(files, () => {}));
  }
  createClusterSecret(at("secret"));
});

afterAll(async () => {
  await closeAll();
  rmSync(directory, { recursive: true });
});

function credentialsAs(name: string): TlsCredentials {
  const found = credentials.get(name);
  if (found === undefined) throw new Error(`no certificate ${name}`);
  return found;
}

/** Serves every call of rights.ts. Returns the port. `onCall` sees the calls that are allowed. */
async function serve(
  options: Partial<AuthGuardOptions>,
  onCall: (served: ServerCall) => void = () => {},
  isRelay = false,
): Promise<number> {
  const port = await freePorts(1);
  const guard = servingGuard(options.users ?? AUTH_DISABLED_VIEW, { authenticator, ...options });
  const portGuard = guard.forPort("peer", { isMember: () => true });
  const method = createUnaryMethod((request, served) => {
    onCall(served);
    served.send(frameMessage(request));
    served.end();
  });
  const tls = { credentials: credentialsAs("server"), needsClientCertificate: true, allowsPlain: false };
  const server = new GrpcServer({
    ...serverOptions(
      Object.fromEntries(Array.from(PRIVILEGE_CLASS_BY_PATH.keys(), (path) => [path, method])),
    ),
    tls: options.settings === PLAINTEXT ? null : tls,
    authorize(each, path) {
      portGuard.admit(each, path, true);
      // Some methods check the rights in their handlers.
      if (!isRelay) guard.authorize(each, path);
    },
  });
  await server.listen(["127.0.0.1"], port);
  recordListenStart(port);
  onCleanUp(() => server.close(0));
  return port;
}

/** Returns a client with a certificate; null: without TLS. */
function clientOf(port: number, certificate: string | null): GrpcClient {
  if (certificate === null) return newClient(port);
  const tls = { credentials: credentialsAs(certificate), allowsPlain: false };
  return newClient(port, { open: () => openTls(`127.0.0.1:${port}`, tls) });
}

const CALLERS: readonly PrivilegeLevel[] = ["anybody", "user", "root", "server"];

/** Makes every call, and returns those whose outcome is not the one in rights.ts. */
async function wrongAnswers(
  client: GrpcClient,
  caller: PrivilegeLevel,
  metadata: Metadata,
  condition: "authenticated" | "otherwise",
): Promise<readonly string[]> {
  const wrong: string[] = [];
  for (const [path, kind] of PRIVILEGE_CLASS_BY_PATH) {
    const isAllowed = CALLERS.indexOf(caller) >= CALLERS.indexOf(REQUIRED_PRIVILEGES[kind][condition]);
    const { error } = await call(client, path, "", { metadata });
    if ((error === null) !== isAllowed) wrong.push(`${path}: ${error?.message ?? "allowed"}`);
  }
  return wrong;
}

const KEYS = "/raft.KeyValueStore/Get";
const MEMBERS = "/raft.KeyValueStore/AddMember";
const VOTE = "/raft.KeyValueStore/RequestVote";

longTest("with TLS alone, certificates decide who may make each call", async () => {
  const port = await serve({});
  const address = `127.0.0.1:${port}`;
  const check = async (
    certificate: string,
    caller: PrivilegeLevel,
    metadata: Metadata = [],
  ): Promise<void> => {
    const wrong = await wrongAnswers(clientOf(port, certificate), caller, metadata, "otherwise");
    expect([certificate, caller, wrong]).toEqual([certificate, caller, []]);
  };
  await check("alice", "user");
  await check("root", "root");
  // A frontend that does not say for whom it calls lends nobody its rights.
  await check("server", "anybody");
  await check("server", "server", [["raftkv-as", "server"]]);
  await check("alice", "server", serverCredentials(address));
});

test("with authentication, tokens and the secret decide who may make each call", async () => {
  const port = await serve({ settings: PLAINTEXT, users: USERS });
  const check = async (caller: PrivilegeLevel, metadata: Metadata): Promise<void> => {
    const wrong = await wrongAnswers(clientOf(port, null), caller, metadata, "authenticated");
    expect([caller, wrong]).toEqual([caller, []]);
  };
  await check("anybody", []);
  await check("user", [["token", "alice"]]);
  await check("root", [["authorization", "Bearer root"]]);
  await check("server", serverCredentials(`127.0.0.1:${port}`));
});

test("without TLS and authentication, anybody may call everything", async () => {
  const port = await serve({ settings: PLAINTEXT });
  const lies = [
    ["raftkv-as", "server"],
    ["token", "?"],
  ] as const;
  for (const metadata of [[], lies]) {
    const client = clientOf(port, null);
    for (const path of PRIVILEGE_CLASS_BY_PATH.keys()) {
      expect([path, (await call(client, path, "", { metadata })).error]).toEqual([path, null]);
    }
  }
});

test("a frontend's strangers are refused also by a server that admits everybody else", async () => {
  const client = clientOf(await serve({ settings: PLAINTEXT }), null);
  expect(await wrongAnswers(client, "anybody", [["raftkv-as", "stranger"]], "authenticated")).toEqual([]);
});

test("callers that are refused learn why, and so does the log of the server", async () => {
  const log: string[] = [];
  const onRefused = (client: string, reason: string): unknown => log.push(`${client} ${reason}`);
  const port = await serve({ users: USERS, onRefused });
  const refusalOf = async (certificate: string, path: string, metadata: Metadata = []): Promise<unknown> => {
    const { error } = await call(clientOf(port, certificate), path, "", { metadata });
    return error?.message;
  };
  expect(await refusalOf("server", KEYS)).toBe("the cluster needs a user: log in with --user NAME");
  expect(await refusalOf("alice", MEMBERS)).toStartWith("AddMember needs the user root: ");
  expect(await refusalOf("root", VOTE)).toStartWith("RequestVote is only for servers of the cluster");
  expect(await refusalOf("alice", KEYS, [["raftkv-as", "server"]])).toBe(
    "the caller is no process of this cluster: it has neither a member's certificate nor the secret of the cluster",
  );
  expect(await refusalOf("alice", KEYS, [["token", "old"]])).toBe("etcdserver: invalid auth token");
  expect(await refusalOf("server", "/etcdserverpb.KV/Range")).toBe("etcdserver: user name is empty");
  expect(await refusalOf("alice", "/etcdserverpb.KV/Compact")).toBe("etcdserver: permission denied");
  expect(log.length).toBe(7);
  expect(log).toContain(`127.0.0.1 ${KEYS}: etcdserver: invalid auth token`);
  expect(log).toContain(
    "127.0.0.1 /etcdserverpb.KV/Compact by the user alice: etcdserver: permission denied",
  );
});

test("a call that is passed on has the rights of its client, and no others", async () => {
  const identities: CallerIdentity[] = [];
  const last = await serve({ users: USERS }, (served) => identities.push(cachedIdentityOf(served)));
  const toLast = clientOf(last, "server");
  const relayed: Promise<unknown>[] = [];
  const pass = (served: ServerCall): void => {
    const metadata = authenticator.forwardingCredentialsOf(served)(`127.0.0.1:${last}`);
    relayed.push(call(toLast, KEYS, "", { metadata }));
  };
  const first = await serve({}, pass, true);
  const clients: readonly (readonly [certificate: string, metadata: Metadata])[] = [
    ["alice", []],
    ["alice", [["token", "root"]]],
    ["alice", [["raftkv-as", "user root"]]],
    ["alice", [["raftkv-as", "server"]]],
    ["server", []],
    ["server", [["raftkv-as", "user alice"]]],
    ["server", [["raftkv-as", "server"]]],
  ];
  for (const [certificate, metadata] of clients) {
    expect((await call(clientOf(first, certificate), KEYS, "", { metadata })).error).toBeNull();
    await Promise.all(relayed);
  }
  expect(identities).toEqual([
    { kind: "user", name: "alice" },
    { kind: "user", name: "root" },
    // The third, fourth and fifth have no rights, so the last server refuses them.
    { kind: "user", name: "alice" },
    { kind: "server" },
  ]);
});

test("a proof works only at one address, and only while the same process listens there", async () => {
  const port = await serve({ settings: PLAINTEXT, users: USERS });
  const vote = async (metadata: Metadata): Promise<boolean> => {
    return (await call(clientOf(port, null), VOTE, "", { metadata })).error === null;
  };
  const proof = serverCredentials(`127.0.0.1:${port}`);
  expect(await vote(proof)).toBe(true);
  expect(await vote(serverCredentials(`127.0.0.1:${port + 1}`))).toBe(false);
  expect(await vote(serverCredentials(`127.0.0.2:${port}`))).toBe(false);
  expect(await vote(serverCredentials(`[::1]:${port}`))).toBe(false);
  expect(await vote(serverCredentials(`localhost:${port}`))).toBe(true);
  expect(serverCredentials(`10.0.0.1:${port}`)).toEqual([["raftkv-as", "server"]]);
  // The server compares two clocks, one of which has whole milliseconds.
  await Bun.sleep(20);
  // Another process may have listened there before, and got the proof.
  recordListenStart(port);
  expect(await vote(proof)).toBe(false);
  expect(await vote(serverCredentials(`127.0.0.1:${port}`))).toBe(true);
});

test("the secret is created once, and only its owner can read it", () => {
  const path = join(directory, "secret");
  const secret = readFileSync(path, "utf8");
  createClusterSecret(path);
  expect([readFileSync(path, "utf8"), statSync(path).mode & 0o777]).toEqual([secret, 0o600]);
  expect(readdirSync(directory).filter((name) => name.startsWith("secret"))).toEqual(["secret"]);
});

test("every call of the published services has its place in rights.ts", () => {
  const protos = join(import.meta.dir, "../../proto");
  const paths = ["raft.proto", "etcd/rpc.proto", "etcd/lock.proto", "etcd/election.proto"].flatMap((name) => {
    const text = readFileSync(join(protos, name), "utf8");
    const packageName = /^package (\S+);/m.exec(text)?.[1];
    return text
      .split(/^service /m)
      .slice(1)
      .flatMap((service) => {
        const [serviceName = ""] = service.split(" ", 1);
        return Array.from(
          service.matchAll(/^ {2}rpc (\w+)/gm),
          ([, rpc]) => `/${packageName}.${serviceName}/${rpc}`,
        );
      });
  });
  expect(paths.length).toBeGreaterThan(40);
  expect(paths.filter((path) => !PRIVILEGE_CLASS_BY_PATH.has(path))).toEqual([]);
});

/** Returns the sections of src/auth/README.md, one for each class of call. */
function methodsByClass(): string {
  const who: Readonly<Record<PrivilegeLevel, string>> = {
    anybody: "anybody",
    user: "users",
    root: "root",
    server: "servers",
  };
  const sections = Object.entries(REQUIRED_PRIVILEGES).map(([name, { authenticated, otherwise }]) => {
    const services = new Map<string, string[]>();
    for (const [path, kind] of PRIVILEGE_CLASS_BY_PATH) {
      const [, service = "", method = ""] = path.split("/");
      const shortName = service.slice(service.lastIndexOf(".") + 1);
      if (kind === name) services.set(shortName, [...(services.get(shortName) ?? []), method]);
    }
    const calls = Array.from(
      services,
      ([service, methods]) => `- \`${service}\`: ${[...new Set(methods)].join(", ")}\n`,
    );
    const callers = `With authentication: ${who[authenticated]}. With TLS alone: ${who[otherwise]}.`;
    return `## The class \`${name}\`\n\n${callers}\n\n${calls.join("")}`;
  });
  return sections.join("\n");
}

test("src/auth/README.md says who may make each call", () => {
  const readme = readFileSync(join(import.meta.dir, "../../src/auth/README.md"), "utf8");
  expect(readme.slice(readme.indexOf("## "))).toBe(methodsByClass());
});
