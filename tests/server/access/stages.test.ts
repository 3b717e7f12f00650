/** Calls every method at every port of a real member, in each of its stages, without credentials (B15). */
import { expect } from "bun:test";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { ClientStream } from "../../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { frameMessage } from "../../../src/net/grpc/message.ts";
import type { Metadata } from "../../../src/net/grpc/metadata.ts";
import { METHODS } from "../../../src/net/methods.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { messageOf } from "../../harness/tls-clients.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const PEERS = [0, 1, 2];

/** An impostor sends these headers, but has no valid proof. */
const CLAIMS: readonly Metadata[] = [
  [],
  [
    ["raftkv-as", "server"],
    ["raftkv-proof", `${Date.now() + 1e6}.00`],
  ],
  [
    ["raftkv-as", "user root"],
    ["raftkv-from", "127.0.0.1"],
  ],
];

const NOT_A_MEMBER = /only for servers|unknown method/;
/** A call that is held, or whose connection a client port does not take yet, ends with its deadline. */
const NOT_SERVED =
  /user name is empty|permission denied|needs a user|needs the user root|no process of this cluster|--require-auth|no leader|not the leader|being created|deadline|timed out|in time/i;

/** Returns a request that is valid as far as a handler checks that before the rights. */
function requestFor(path: string): Buffer {
  if (/(?:Watch|PutMany)$/.test(path)) return messageOf(messageOf("k"));
  if (/(?:Proclaim|Resign)$/.test(path)) return messageOf(messageOf("k", "k"));
  if (path.endsWith("Txn")) return messageOf(messageOf(0, 0, "k"));
  if (/Lease/.test(path)) return messageOf(1);
  const isKeyless = path.startsWith("/raft.") && METHODS.get(path)?.requiredPrivilege !== "keys";
  return isKeyless ? messageOf() : messageOf("k");
}

async function answerTo(client: GrpcClient, path: string, metadata: Metadata, timeoutMs: number) {
  const stream = new ClientStream(client, path, { timeoutMs, metadata });
  stream.call.send(frameMessage(requestFor(path)), true);
  const answer = await stream[Symbol.asyncIterator]()
    .next()
    .then(({ value }) => `answered ${value}`, String);
  stream.call.cancel();
  return answer;
}

/** Resolves to the calls at member 0 that were not refused. Those at the peer port never depend on a deadline. */
async function servedCalls(cluster: Deployment): Promise<readonly string[]> {
  const methods = [...METHODS.values()].filter(({ requiredPrivilege }) => requiredPrivilege !== "open");
  const ports = [cluster.address(0), cluster.clientAddress(0)].map(async (address) => {
    const client = new GrpcClient(address, { maxMessageBytes: Infinity });
    const isPeerPort = address === cluster.address(0);
    const calls = methods.flatMap(({ path, requiredPrivilege }) =>
      CLAIMS.map(async (claim) => {
        const isRaft = requiredPrivilege === "raft";
        const answer = await answerTo(client, path, claim, isRaft && isPeerPort ? 60_000 : 1000);
        const isRefused =
          (isRaft && NOT_A_MEMBER.test(answer)) || (!(isRaft && isPeerPort) && NOT_SERVED.test(answer));
        return isRefused ? [] : [`${path} at ${address} with ${JSON.stringify(claim)}: ${answer}`];
      }),
    );
    return (await Promise.all(calls).finally(() => client.close())).flat();
  });
  return (await Promise.all(ports)).flat();
}

async function damageLog(cluster: Deployment): Promise<void> {
  const [log = ""] = await Array.fromAsync(new Bun.Glob("**/log-*.bin").scan(cluster.dataDirectory(0)));
  const path = join(cluster.dataDirectory(0), log);
  await writeFile(path, (await readFile(path, "latin1")).replace("confidential", "Xonfidential"), "latin1");
}

longTest(
  "B15: in each stage of a member, a caller without credentials gets nothing but its status",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await Bun.write(join(cluster.directory, "secret"), "s".repeat(32));
    await Bun.write(join(cluster.directory, "password"), "pw");
    const options = (...flags: string[]): LaunchOptions => ({
      peers: PEERS,
      flags: ["--secret-file=secret", "--root-password-file=password", "--bcrypt-cost=4", ...flags],
    });
    const expectNothingServedOnceItLogs = async (text: RegExp, ...flags: string[]): Promise<void> => {
      const member = cluster.launch(0, options(...flags));
      await waitFor(`m0 logs ${text}`, () => text.test(member.output()));
      await waitFor("m0 listens", () => fetch(`${cluster.clientUrl(0)}/livez`));
      expect([text, await servedCalls(cluster)]).toEqual([text, []]);
    };

    await expectNothingServedOnceItLogs(/waiting for other servers/);

    await Promise.all([1, 2].map((n) => cluster.start(n, options())));
    for (let n = 0; n < 5; n++)
      await waitFor("a put succeeds", async () => {
        const put = ["put", "k", "confidential", "--user=root:pw", "--address", cluster.clientAddress(0)];
        return (await cluster.run(...put)).code === 0;
      });
    expect(await servedCalls(cluster)).toEqual([]);

    // A peer that has lost its files opens nothing.
    await cluster.kill([2]);
    cluster.launch(2, { ...options(), dataDirectory: "empty" });
    await waitFor("m2 listens", () => fetch(`${cluster.clientUrl(2)}/livez`));
    expect(await servedCalls(cluster)).toEqual([]);

    await cluster.kill(PEERS);
    await expectNothingServedOnceItLogs(/serving/);

    await cluster.kill([0]);
    await damageLog(cluster);
    await expectNothingServedOnceItLogs(/rebuilding them/, "--auto-rejoin");

    await cluster.kill([0]);
    await expectNothingServedOnceItLogs(/./, "--auto-join", "--data-dir=lost");
  },
);
