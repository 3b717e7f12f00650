import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";
import { GrpcError, STATUS } from "../../src/net/grpc/status.ts";
import type { PeerReply } from "../../src/engine/node/peer-message.ts";
import type { Configuration } from "../../src/engine/raft/configuration.ts";
import { PeerTransport } from "../../src/net/peer-transport.ts";
import { RpcClient } from "../../src/net/rpc-client.ts";
import { MAX_CONFIGURABLE_REQUEST_BYTES } from "../../src/net/wire/arguments.ts";
import { RpcServer, type Handlers } from "../../src/api/rpc-server.ts";
import { LinkProxy } from "../system/chaos/link-proxy.ts";
import { freePorts } from "../harness/free-ports.ts";
import { FakeMember } from "../server/lifecycle/steps/fake-member.ts";
import { longTest } from "../long-test.ts";

let port: number;
/** Server 1 at its first and at its second address. */
let before: FakeMember;
let after: FakeMember;
let transport: PeerTransport;

beforeEach(async () => {
  port = await freePorts(2);
  before = await FakeMember.start(port, { id: 1 });
  after = await FakeMember.start(port + 1, { id: 1 });
  before.readIndex = 4;
  after.readIndex = 5;
  transport = transportFor(10_000);
});

afterEach(async () => {
  transport.close();
  await Promise.all([before.close(), after.close()]);
});

function transportFor(electionTimeoutMs: number): PeerTransport {
  return new PeerTransport(
    "c",
    ({ address }) => (address === "" ? `127.0.0.1:${port}` : address),
    electionTimeoutMs,
    NO_CREDENTIALS_AUTHENTICATOR.privilegedDialer,
  );
}

function at(address: string): Configuration {
  return [{ id: 1, address, voter: true }];
}

function ask(to: number): Promise<PeerReply | null> {
  return new Promise((settle) => {
    transport.send(to, { kind: "readIndex" }, settle);
  });
}

test("requests go to the address in the configuration, and follow its changes", async () => {
  expect(await ask(1)).toBeNull();
  transport.setPeers(at(""));
  expect(await ask(1)).toEqual({ kind: "readIndexReply", readIndex: 4 });
  transport.setPeers(at(`127.0.0.1:${port + 1}`));
  expect(await ask(1)).toEqual({ kind: "readIndexReply", readIndex: 5 });
});

test("M4: nothing is sent to a removed member, and replies to earlier requests still arrive", async () => {
  transport.setPeers(at(""));
  await ask(1);
  before.delayReadIndexMs = 100;
  const arrived = new Promise<void>((resolve) => (before.onReadIndex = resolve));
  const sent = ask(1);
  await arrived;
  transport.setPeers([]);
  expect(await sent).toEqual({ kind: "readIndexReply", readIndex: 4 });
  expect(await ask(1)).toBeNull();
});

longTest("E1: the deadline of a request is at least the election timeout", async () => {
  before.delayReadIndexMs = 1700;
  transport.close();
  transport = transportFor(300);
  transport.setPeers(at(""));
  expect(await ask(1)).toBeNull();
  transport.close();
  transport = transportFor(60_000);
  transport.setPeers(at(""));
  expect(await ask(1)).toEqual({ kind: "readIndexReply", readIndex: 4 });
});

test("the deadline of entries grows with their size, so that a large one does not hold up the log for ever", () => {
  transport.close();
  transport = transportFor(300);
  transport.setPeers(at(""));
  const send = spyOn(RpcClient.prototype, "send").mockImplementation(() => {});
  const timeoutMsFor = (bytes: number): number => {
    const payload = { kind: "command", command: Buffer.alloc(bytes) } as const;
    const position = { prevLogIndex: 0, prevLogTerm: 0, leaderCommit: 0, round: 0 };
    const entries = [{ index: 1, term: 1, payload }];
    transport.send(1, { kind: "appendEntries", term: 1, leaderId: 0, entries, ...position }, () => {});
    return Number(send.mock.lastCall?.[2]);
  };
  const [smallMs, largeMs] = [timeoutMsFor(100), timeoutMsFor(MAX_CONFIGURABLE_REQUEST_BYTES)];
  send.mockRestore();
  expect(smallMs).toBe(1000);
  // A slow disk stores 3 MB/s.
  const bytesPerMs = 3000;
  expect(largeMs).toBeGreaterThan(MAX_CONFIGURABLE_REQUEST_BYTES / bytesPerMs);
});

longTest(
  "R12: a request outlasts its timeout while the peer reads it, and ends when the peer is silent",
  async () => {
    const peer = new RpcServer({ guard: { admit: () => "serve" } });
    peer.addService("KeyValueStore", {
      AppendEntries: () => Promise.resolve({ term: 7 }),
    } as unknown as Handlers<"KeyValueStore">);
    await before.close();
    await peer.listen(["127.0.0.1"], port);
    const proxy = await LinkProxy.to(port);
    let silenceAt = Infinity;
    let steps = 0;
    const progressed = (): void => {
      steps += 1;
      if (steps === silenceAt) proxy.treat("forward", { kind: "hold" });
    };
    const client = new RpcClient("KeyValueStore", `127.0.0.1:${proxy.port}`, undefined, undefined, {
      pace: { onProgress: progressed, onSlowLink() {} },
    });
    const append = (): Promise<unknown> =>
      client.call("AppendEntries", { clusterId: "c".repeat(150_000) }, 600);
    proxy.treat("forward", { kind: "throttle", bytesPerSecond: 150_000 });
    expect(await append()).toMatchObject({ term: 7 });
    silenceAt = steps + 2;
    await expect(append()).rejects.toThrow("no answer in time");
    client.close();
    await proxy.close();
    await peer.close();
  },
);

longTest("R12: a large response outlasts its timeout while it keeps arriving", async () => {
  const data = Buffer.alloc(250_000);
  const peer = new RpcServer({ guard: { admit: () => "serve" } });
  peer.addService("KeyValueStore", {
    ReadFile: () => Promise.resolve({ data }),
    FetchValues: () => Promise.resolve({ values: [data] }),
  } as unknown as Handlers<"KeyValueStore">);
  await before.close();
  await peer.listen(["127.0.0.1"], port);
  const proxy = await LinkProxy.to(port);
  const client = new RpcClient("KeyValueStore", `127.0.0.1:${proxy.port}`);
  proxy.treat("backward", { kind: "throttle", bytesPerSecond: 100_000 });
  expect((await client.call("ReadFile", {}, 1500)).data.length).toBe(data.length);
  expect((await client.call("FetchValues", {}, 1500)).values.length).toBe(1);
  client.close();
  await proxy.close();
  await peer.close();
});

test("a peer that refuses the proof of the secret gets a new connection", async () => {
  const connections = new Set<unknown>();
  const peer = new RpcServer({
    guard: {
      admit({ connection }) {
        connections.add(connection);
        throw new GrpcError(STATUS.permissionDenied, "the proof is too old");
      },
    },
  });
  peer.addMethods([["/raft.KeyValueStore/ReadIndex", () => expect.unreachable()]]);
  await before.close();
  await peer.listen(["127.0.0.1"], port);
  transport.setPeers(at(""));
  await ask(1);
  await ask(1);
  await peer.close();
  expect(connections.size).toBe(2);
});
