/**
 * Callers try to get more than their rights, at real processes with TLS and users.
 *
 * The other tests of security, with paths from tests/:
 *
 * - refused certificates, floods of handshakes: `net/grpc/tls/tls.test.ts`
 * - weak keys and signatures; needs OpenSSL 3: `net/grpc/tls/tls-algorithms.test.ts`
 * - changing to TLS and to another CA: `system/cluster/tls.test.ts`
 * - etcd's URLs and TLS flags: `system/cluster/etcd-ports.test.ts`
 * - old tokens, revoked roles: `conformance/any-etcd/auth.test.ts`
 * - password guessing: `auth/passwords.test.ts`
 * - users across StartRaft, no secrets in logs: `system/cluster/users.test.ts`
 * - clients in Go, Python, Rust and Node.js: `conformance/logins.ts`
 * - the programs in `docs/clients.md`: `conformance/clients.ts`
 * - the auth tests of the Go and Node.js clients: `conformance/auth-suites.ts`
 * - members without TLS recognise each other: `system/cluster/shared-secret.test.ts`
 */
import { beforeEach, expect } from "bun:test";
import { connect } from "node:tls";
import { encodeMessage } from "../../../src/base/protobuf/message-writer.ts";
import { splitAddress } from "../../../src/net/grpc/client/client-socket.ts";
import { ClientStream } from "../../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import type { Metadata } from "../../../src/net/grpc/metadata.ts";
import {
  PRIVILEGE_CLASS_BY_PATH,
  REQUIRED_PRIVILEGES,
  type PrivilegeLevel,
} from "../../../src/auth/call-rights.ts";
import { FRONTEND, messageOf, TlsClients } from "../../harness/tls-clients.ts";
import { waitFor } from "../../harness/waiting.ts";
import { Deployment } from "../../harness/deployment.ts";
import { certificateIn } from "../../harness/issued-certificates.ts";
import { afterLongTests, beforeLongTests } from "../../long-hooks.ts";
import { longTest } from "../../long-test.ts";

const PUT = "/etcdserverpb.KV/Put";
const TXN = "/etcdserverpb.KV/Txn";

/** During an election, a call may fail before its rights are checked. No test here needs one. */
const STABLE_LEADER = "[Raft]\nelection_timeout_min_ms = 2500\nelection_timeout_max_ms = 5000\n";

let cluster: Deployment;
let clients: TlsClients;
let follower: number;

beforeLongTests(async () => {
  cluster = await Deployment.create({ settings: STABLE_LEADER, tls: true });
  await cluster.startFrontend();
  await cluster.startRaft(3);
  clients = new TlsClients(cluster);
});

beforeEach(async () => {
  follower = (await cluster.leader(3)).id === 1 ? 2 : 1;
});

afterLongTests(() => cluster.close());

/** Begins a call. `next` resolves to its next response or its error, as text. */
function begin(client: GrpcClient, path: string, request: Buffer, metadata: Metadata = []) {
  const stream = new ClientStream(client, path, { timeoutMs: 60_000, metadata });
  stream.call.send(frameMessage(request), true);
  const responses = stream[Symbol.asyncIterator]();
  return { call: stream.call, next: () => responses.next().then(({ value }) => String(value), String) };
}

function answerTo(...args: Parameters<typeof begin>): Promise<string> {
  const { call, next } = begin(...args);
  return next().finally(() => call.cancel());
}

/** In the order of their rights. */
const CALLERS: readonly (readonly [caller: PrivilegeLevel, certificate: string, metadata: Metadata])[] = [
  ["anybody", "server", []],
  ["user", "alice", []],
  ["root", "root", []],
  ["server", "server", [["raftkv-as", "server"]]],
];

/** The name of the last Campaign. Observe answers only if its election has a leader. */
let electionWithLeader = "";

/** Returns a request that alice's role permits, and that changes neither the members nor the leader. */
function requestFor(path: string): Buffer {
  const key = `alice/${crypto.randomUUID()}`;
  if (
    /Member|StartRaft|NewCluster|EraseCluster|StopServer|ReplaceServer|MoveLeader|TransferLeadership/.test(
      path,
    )
  )
    return messageOf(-1);
  if (/(?:User|Role)Get$/.test(path)) return messageOf("alice");
  if (/(?:Watch|PutMany)$/.test(path)) return messageOf(messageOf(key));
  if (/(?:Proclaim|Resign)$/.test(path)) return messageOf(messageOf(key, key));
  if (path === TXN) return messageOf(messageOf(0, 0, key));
  if (path.endsWith("Campaign")) electionWithLeader = key;
  if (path.endsWith("Observe")) return messageOf(electionWithLeader);
  return path.startsWith("/raft.") && PRIVILEGE_CLASS_BY_PATH.get(path) !== "keys"
    ? messageOf()
    : messageOf(key);
}

const REFUSAL = /user name is empty|permission denied|needs a user|needs the user root|only for servers/;

/** Makes every call as every caller, and returns the outcomes that differ from rights.ts. */
async function wrongAnswers(condition: "authenticated" | "otherwise"): Promise<readonly string[]> {
  const wrong: string[] = [];
  for (const [path, kind] of PRIVILEGE_CLASS_BY_PATH) {
    const least = CALLERS.findIndex(([caller]) => caller === REQUIRED_PRIVILEGES[kind][condition]);
    const ownPort = path.startsWith("/raft.KeyValueStore/") ? (await cluster.leader(3)).id : FRONTEND;
    for (const id of path.startsWith("/raft.") ? [ownPort] : [FRONTEND, follower]) {
      for (const [rank, [caller, certificate, metadata]] of CALLERS.entries()) {
        const answer = await answerTo(clients.client(id, certificate), path, requestFor(path), metadata);
        const isWrong = REFUSAL.test(answer) !== rank < least || answer.includes("unknown method");
        if (isWrong) wrong.push(`${path} at ${id} by ${caller}: ${answer}`);
        if (path.endsWith("AuthDisable") && condition === "authenticated") await clients.auth("AuthEnable");
      }
    }
  }
  return wrong;
}

longTest("with TLS alone, every call is served or refused as the table of rights says", async () => {
  expect(await wrongAnswers("otherwise")).toEqual([]);
});

longTest("a client without a certificate gets no rights when a follower passes its write on", async () => {
  const stranger: Metadata = [["raftkv-as", "stranger"]];
  const answer = await answerTo(clients.client(follower, "server"), PUT, messageOf("k"), stranger);
  expect(answer).toContain("clients without a certificate need a user");
});

longTest("with users, every call is served or refused as the table of rights says", async () => {
  await clients.addUsers();
  // A linearizable read waits until the server has applied these changes.
  for (const id of [0, 1, 2])
    await answerTo(clients.client(id, "root"), "/etcdserverpb.KV/Range", messageOf("k"));
  expect(await wrongAnswers("authenticated")).toEqual([]);
});

longTest("the limit on comparisons does not reveal how many keys a forbidden range has", async () => {
  const keys = Array.from({ length: 30 }, (_, n) => messageOf(`secret/${n}`));
  await Promise.all(keys.map((key) => answerTo(clients.client(follower, "root"), PUT, key)));
  const comparison = Buffer.concat([messageOf(0, 0, "secret/"), encodeMessage([[64, "secret0"]])]);
  const inner = messageOf("", "", "", encodeMessage(Array.from({ length: 64 }, () => [1, comparison])));
  const request = encodeMessage(Array.from({ length: 64 }, () => [2, inner]));
  expect(await answerTo(clients.client(FRONTEND, "root"), TXN, request)).toContain("too many operations");
  expect(await answerTo(clients.client(FRONTEND, "guest"), TXN, request)).toContain("permission denied");
});

longTest("requests that would take long to decode are refused", async () => {
  const manyFields = Buffer.alloc(1_000_000, Buffer.from([0x78, 1]));
  for (const path of [PUT, "/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Watch/Watch"]) {
    for (const request of [manyFields, messageOf("k".repeat(2_000_000))]) {
      const answer = await answerTo(clients.client(FRONTEND, "guest"), path, request);
      expect(answer).toContain("request is too large");
    }
  }
});

longTest(
  "a wrong password is logged with the address of its client, which cannot claim another one",
  async () => {
    const from = { localAddress: "127.0.0.7", ...certificateIn(clients.pathOf("guest")) };
    const open = (address: string) => connect({ ...splitAddress(address), ...from });
    const client = new GrpcClient(clients.addressOf(FRONTEND), { maxMessageBytes: Infinity, open });
    // At most one refusal is logged each second.
    await waitFor("the address is logged", async () => {
      await answerTo(client, "/etcdserverpb.Auth/Authenticate", messageOf("root"), [
        ["raftkv-from", "10.0.0.1"],
      ]);
      const logs = await Bun.$`cat server_*.log`.cwd(cluster.stateDirectory).text();
      return /127\.0\.0\.7.*authentication failed/.test(logs);
    });
    client.close();
  },
);

longTest(
  "an observer of an election learns nothing that was written after its role was revoked",
  async () => {
    const root = clients.client(0, "root");
    await answerTo(root, "/etcdserverpb.Lease/LeaseGrant", messageOf(600, 1));
    await answerTo(root, PUT, messageOf("alice/e/1", "before", 1));
    const observer = begin(
      clients.client(follower, "alice"),
      "/v3electionpb.Election/Observe",
      messageOf("alice/e"),
    );
    expect(await observer.next()).toContain("before");
    // The follower then applies both changes in one turn.
    cluster.pause(follower);
    await clients.auth("UserRevokeRole", "alice", "alice");
    for (const value of ["after", "later"]) await answerTo(root, PUT, messageOf("alice/e/1", value, 1));
    cluster.resume(follower);
    expect(await observer.next()).toContain("permission denied");
  },
);
