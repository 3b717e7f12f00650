/** A caller's rights do not depend on the port that it calls (B15). */
import { expect, test } from "bun:test";
import { X509Certificate } from "node:crypto";
import { join } from "node:path";
import { createCa } from "../../../src/cli/shared/certificates.ts";
import { ANONYMOUS_PLAINTEXT_DIALER, type Dialer } from "../../../src/net/dialer.ts";
import { RevocationList } from "../../../src/net/grpc/tls/tls-admission.ts";
import type { ServerTls } from "../../../src/net/grpc/tls/tls-port.ts";
import { callMemberOnce } from "../../../src/net/probe.ts";
import { loadServerTls } from "../../../src/net/tls.ts";
import { admissionAtClientPorts } from "../../../src/server/access/client-port-rules.ts";
import { Deployment } from "../../harness/deployment.ts";
import {
  dialerWith,
  issue,
  revocationList,
  SERVER_HOSTS,
  writeCertificate,
  type Issued,
} from "../../harness/issued-certificates.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

const WRONG_PORT = "the client port would refuse this caller";
const ONLY_FOR_MEMBERS = "only for servers";
const MEMBER_METHODS = [
  "ReadFile",
  "FetchValues",
  "Forward",
  "AskLeader",
  "RequestVote",
  "InstallSnapshot",
] as const;
const CLIENT_TLS = [
  "--cert-file=server/tls.crt",
  "--key-file=server/tls.key",
  "--trusted-ca-file=server/ca.crt",
];

/** Writes the certificates server/ and root/, and alice/, which is valid for servers too. */
async function writeCertificates(cluster: Deployment, hosts = SERVER_HOSTS): Promise<void> {
  const ca = await createCa();
  for (const commonName of ["server", "alice", "root"])
    await writeCertificate(join(cluster.directory, commonName), ca, {
      commonName,
      hosts: commonName === "root" ? [] : hosts,
    });
}

/** The client port demands certificates, and the peer port has no TLS. */
function withClientCertificates(
  cluster: Deployment,
  n: number,
  peers: readonly number[],
  ...flags: readonly string[]
): LaunchOptions {
  const url = `https://${cluster.clientAddress(n)}`;
  return {
    peers,
    flags: [`--listen-client-urls=${url}`, `--advertise-client-urls=${url}`, ...CLIENT_TLS, ...flags],
  };
}

/** Runs a command, and resolves to all that it prints. */
async function run(cluster: Deployment, address: string, command: string): Promise<string> {
  const { stdout, stderr } = await cluster.run(...command.split(" "), "--address", address);
  return (stdout + stderr).trim();
}

/** Resolves to the methods for members that are not refused for lack of rights. The requests name another cluster. */
async function openMemberMethods(
  address: string,
  dialer: Dialer = ANONYMOUS_PLAINTEXT_DIALER,
): Promise<readonly string[]> {
  const outcomes = await Promise.all(
    MEMBER_METHODS.map((method) =>
      callMemberOnce(dialer, address, method, { clusterId: "another" }, 10_000).then(() => "", String),
    ),
  );
  return MEMBER_METHODS.filter((_, at) => !outcomes[at]?.includes(ONLY_FOR_MEMBERS));
}

async function expectAdministrationAtEachMember(
  cluster: Deployment,
  peers: readonly number[],
): Promise<void> {
  for (const n of peers) {
    const asRoot = (command: string) => run(cluster, cluster.clientAddress(n), `${command} --tls=root`);
    expect(await asRoot("put k v")).toBe("OK");
    await waitFor("a transfer succeeds", async () => {
      const target = ((await cluster.leader(peers)).id + 1) % peers.length;
      expect(await asRoot(`transfer-leadership --to=${target}`)).toContain("is the leader now");
      return (await cluster.leader(peers)).id === target;
    });
  }
}

longTest("B15: where clients need a certificate, the peer port serves no keys without one", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const peers = [0, 1, 2];
  await writeCertificates(cluster);
  await Bun.write(join(cluster.directory, "given"), "s".repeat(32));
  await Promise.all(
    peers.map((n) => cluster.start(n, withClientCertificates(cluster, n, peers, "--secret-file=given"))),
  );
  await expectAdministrationAtEachMember(cluster, peers);

  const peerPort = cluster.address(0);
  for (const command of ["get k", "put k other", "role add r", "snapshot save copy"])
    expect(await run(cluster, peerPort, command)).toContain(WRONG_PORT);
  for (const path of [
    "kv/range",
    "watch",
    "maintenance/snapshot",
    "cluster/member/add",
    "auth/authenticate",
  ]) {
    const response = await fetch(`http://${peerPort}/v3/${path}`, { method: "POST", body: "{}" });
    expect(await response.text()).toContain(WRONG_PORT);
  }
  expect(await openMemberMethods(peerPort)).toEqual([]);
  expect((await cluster.status(0)).members).toHaveLength(3);
  expect(await run(cluster, peerPort, "get k --secret=given")).toBe("v");
});

longTest(
  "B15: members whose secrets differ still replicate and relay, but serve no keys at the peer port",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const peers = [0, 1];
    await writeCertificates(cluster);
    for (const n of peers) await Bun.write(join(cluster.dataDirectory(n), "secret"), String(n).repeat(64));
    await Promise.all(peers.map((n) => cluster.start(n, withClientCertificates(cluster, n, peers))));
    await expectAdministrationAtEachMember(cluster, peers);
    expect(await run(cluster, cluster.address(0), "get k")).toContain(WRONG_PORT);
    expect(await run(cluster, cluster.clientAddress(0), "check --tls=root")).toContain(
      "can pose as a member",
    );
  },
);

longTest("a peer port that is no stricter than the client port serves clients", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
  expect(await run(cluster, cluster.address(0), "put k v")).toBe("OK");
  expect(await openMemberMethods(cluster.address(0))).toEqual([...MEMBER_METHODS]);
});

longTest("B15: with --require-auth, only a member enables authentication at the peer port", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  cluster.launch(0, { flags: ["--require-auth"] });
  await cluster.leader(1);
  for (const command of ["get k", "role add r"])
    expect(await run(cluster, cluster.address(0), command)).toContain("with --require-auth");
  expect(await openMemberMethods(cluster.address(0))).toEqual([]);
  expect(await run(cluster, cluster.address(0), "put k v --secret=m0.etcd/secret")).toBe("OK");
});

longTest("B15: at a client port or a frontend, a certificate with both usages is its user's", async () => {
  await using cluster = await Deployment.create({ tls: true });
  await writeCertificates(cluster);
  const clientPort = `127.0.0.1:${cluster.basePort + 5}`;
  await cluster.start(0, { peers: [0], flags: [`--listen-client=${clientPort}`] });
  await cluster.leader(1);
  for (const command of [
    "put k v",
    "user add root --without-password",
    "user grant root root",
    "auth enable",
  ])
    await run(cluster, clientPort, `${command} --tls=root`);
  await cluster.startFrontend("--servers", cluster.address(0));
  await waitFor("the frontend serves", async () => (await cluster.get("k")) === "v");
  for (const address of [clientPort, cluster.frontendAddress])
    expect(await run(cluster, address, "get k --tls=alice")).toContain("no role of the user alice");
  expect(await run(cluster, clientPort, "get k --tls=server")).toContain("no role of the user server");
  for (const address of [cluster.address(0), cluster.frontendAddress])
    expect(await run(cluster, address, "get k --tls=server")).toBe("v");
});

longTest(
  "B15: a client certificate that the client port refuses gets nothing at a peer port with TLS",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", tls: true });
    await cluster.start(0, { flags: ["--client-cert-allowed-cn=root"] });
    const peerPort = cluster.address(0);
    expect(await run(cluster, peerPort, "put k v --tls=root")).toBe("OK");
    expect(await run(cluster, peerPort, "get k --tls=server")).toBe("v");
    expect(await run(cluster, peerPort, "get k --tls=alice")).toContain(WRONG_PORT);
    expect(await openMemberMethods(peerPort, dialerWith(join(cluster.directory, "alice")))).toEqual([]);
  },
);

const withNamespaces = needs("network namespaces", whyUnavailable() === null);

withNamespaces.longTest(
  "B15: members on several machines without any proof still replicate and relay",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", namespaces: 2 });
    await cluster.network.serveNames();
    const peers = [0, 1];
    await writeCertificates(
      cluster,
      peers.map((n) => cluster.network.addressOf(n)),
    );
    await Promise.all(peers.map((n) => cluster.start(n, withClientCertificates(cluster, n, peers))));
    await expectAdministrationAtEachMember(cluster, peers);
    expect(await run(cluster, cluster.address(0), "get k")).toContain(WRONG_PORT);
  },
);

withNamespaces.longTest.each(["etcd", "native"] as const)(
  "B15: with --insecure and a given secret, only members send Raft messages (%s flags)",
  async (style) => {
    await using cluster = await Deployment.create({ style, namespaces: 2 });
    await cluster.network.serveNames();
    await Bun.write(join(cluster.directory, "given"), "s".repeat(32));
    await cluster.bootstrap([0, 1], { flags: [style === "etcd" ? "--secret-file=given" : "--secret=given"] });
    await cluster.leader(2);
    expect(await openMemberMethods(cluster.address(0))).toEqual([]);
    await cluster.call(0, "auth/user/add", { name: "root", password: "password" });
    await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
    await cluster.call(0, "auth/enable");
    for (const n of [0, 1]) {
      expect(await run(cluster, cluster.clientAddress(n), "put k v --user=root:password")).toBe("OK");
      expect(await openMemberMethods(cluster.address(n))).toEqual([]);
    }
  },
);

test.each([
  ["127.0.0.1", "127.0.0.1", "anonymously"],
  ["127.0.0.1", "10.0.0.1", "anonymously"],
  ["127.0.0.1", "10.0.0.2", "refused"],
  ["::", "10.0.0.2", "anonymously"],
  ["/run/etcd.sock", "127.0.0.1", "refused"],
  ["/run/etcd.sock", undefined, "anonymously"],
] as const)("a client port on %s treats a caller from %s: %s", (host, remoteAddress, expected) => {
  const ports = [
    { hosts: [host], port: 1, tls: null, serves: "all" },
    { hosts: ["::"], port: 2, tls: null, serves: "metrics" },
  ] as const;
  expect(admissionAtClientPorts(ports, { remoteAddress, localAddress: "10.0.0.1" }, null)).toBe(expected);
});

test("a certificate names a user at the peer port only if the client port trusts it too", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const { directory } = cluster;
  const ca = await issue(directory, "ca", { isCa: true });
  const otherCa = await issue(directory, "other", { isCa: true });
  const alice = await issue(directory, "alice", { issuer: ca });
  await Bun.write(join(directory, "crl"), await revocationList(ca, [alice]));
  const trusting = ({ path }: Issued): ServerTls => {
    const files = { cert: alice.path, key: alice.path, ca: path };
    return loadServerTls({ files, allowsPlain: false, onReloadFailed: () => {} }, true);
  };
  const caller = { certificate: new X509Certificate(alice.chain) };
  const admissionWith = (tls: ServerTls | null) =>
    admissionAtClientPorts([{ hosts: ["::"], port: 1, tls, serves: "all" }], caller, trusting(ca));
  expect(admissionWith(trusting(ca))).toBe("withCertificate");
  expect(admissionWith(trusting(otherCa))).toBe("refused");
  expect(admissionWith({ ...trusting(ca), revoked: new RevocationList(join(directory, "crl")) })).toBe(
    "refused",
  );
  expect(admissionWith(null)).toBe("anonymously");
});

withNamespaces.longTest("B15: --secret proves a member at a peer port that is not on localhost", async () => {
  await using cluster = await Deployment.create({ style: "etcd", namespaces: 1 });
  await cluster.network.serveNames();
  cluster.launch(0, { flags: ["--require-auth"] });
  await cluster.leader(1);
  await Bun.write(join(cluster.directory, "wrong"), "s".repeat(32));
  expect(await run(cluster, cluster.address(0), "put k v --secret=wrong")).toContain("with --require-auth");
  expect(await run(cluster, cluster.address(0), "put k v --secret=m0.etcd/secret")).toBe("OK");
});
