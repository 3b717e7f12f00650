/**
 * A server process without Raft: it has the command line, the port, the files and the answers that a supervisor expects.
 * Server 0 leads. The environment variable FAKE_SERVER holds a FakePlan as JSON.
 */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { parsePeersOrBareIds } from "../../../src/base/config/peers.ts";
import { fillDefaultAddresses } from "../../../src/routing/calls/cluster.ts";
import type { Configuration } from "../../../src/engine/raft/configuration.ts";
import { INITIAL_HARD_STATE } from "../../../src/engine/raft/hard-state.ts";
import { RpcServer } from "../../../src/api/rpc-server.ts";
import { RpcClient } from "../../../src/net/rpc-client.ts";
import { decodeStateFile, encodeStateFile } from "../../../src/engine/storage/state-file.ts";
import type { ServerIdentity } from "../../../src/engine/storage/identity.ts";
import { allHandlers } from "../../harness/handlers.ts";

/** How the servers should behave. */
export interface FakePlan {
  readonly basePort: number;
  /** This server prints an error and ends instead of serving. */
  readonly failing?: number;
  /** These servers do not serve before the file `go` exists in the state directory. */
  readonly held?: readonly number[];
  /** This server never serves. */
  readonly mute?: number;
  /** This server ends after its first answer to Status. There is no leader yet then. */
  readonly dying?: number;
  /** This server ignores SIGTERM. */
  readonly deaf?: number;
  /** This server was replaced, and has not caught up before the file `go` exists in the state directory. */
  readonly abstaining?: number;
  /** The error with which server 0 refuses to add any server. */
  readonly refusing?: string;
}

/** A log entry that does not explain why the process ended. */
const LAST_LINE = { time: "", level: "info", logger: "server", message: "serving" };

function fail(message: string): never {
  process.stderr.write(`${message}\n`);
  process.exit(1);
}

/** Reads the identity from the state file, which is created first for a new server. */
function identityOf(
  stateFile: string,
  serverId: number,
  created: Omit<ServerIdentity, "serverId"> | null,
): ServerIdentity {
  if (created !== null) {
    if (existsSync(stateFile)) fail(`${stateFile} exists already`);
    const identity = { ...created, serverId };
    const state = { identity, hardState: INITIAL_HARD_STATE, snapshot: null, log: [] };
    writeFileSync(stateFile, encodeStateFile(state));
  }
  if (!existsSync(stateFile)) fail(`${stateFile} does not exist: the server has no state`);
  return decodeStateFile(stateFile, readFileSync(stateFile)).identity;
}

/** Returns the id of the cluster whose server listens at the first of the addresses. */
async function clusterAt(addresses: string): Promise<string> {
  const client = new RpcClient("KeyValueStore", addresses.split(",")[0] ?? "");
  const { clusterId } = await client.call("Status", {}, 10_000);
  client.close();
  return clusterId;
}

async function serve(): Promise<void> {
  const option = { type: "string" } as const;
  const { values } = parseArgs({
    options: {
      mode: option,
      id: option,
      "state-dir": option,
      rejoin: { type: "boolean" },
      join: option,
      peers: option,
      "cluster-id": option,
    },
  });
  const plan = JSON.parse(process.env["FAKE_SERVER"] ?? "{}") as FakePlan;
  const id = Number(values.id);
  process.on("SIGTERM", () => {
    if (plan.deaf !== id) process.exit(0);
  });
  if (plan.failing === id) fail(`server ${id} was told to fail`);
  const newId = values["cluster-id"];
  const peers = parsePeersOrBareIds(values.peers ?? "") ?? [];
  const members = peers.map(({ id: peer, address }) => ({ id: peer, address, voter: true }));
  const joined = values.join === undefined ? null : await clusterAt(values.join);
  const created = newId === undefined ? null : { clusterId: newId, members };
  const identity = identityOf(
    `${values["state-dir"]}/server_${id}.json`,
    id,
    joined === null ? created : { clusterId: joined, members: [] },
  );
  const { clusterId } = identity;
  const addressOf = (server: number): string => `127.0.0.1:${plan.basePort + server}`;
  let configuration: Configuration = fillDefaultAddresses(identity.members, addressOf);
  let changes = 0;
  const change = (next: Configuration): { success: boolean } => {
    configuration = next.toSorted((a, b) => a.id - b.id);
    changes += 1;
    return { success: true };
  };
  const mayGo = (): boolean => existsSync(`${values["state-dir"]}/go`);
  const leads = id === 0 && plan.dying === undefined;
  let timesAsked = 0;
  const server = new RpcServer();
  const store = new Map<string, Buffer>();
  server.addService("FrontEnd", {
    Get: async ({ key }) => {
      const value = store.get(key.toString());
      return value === undefined ? {} : { value, found: true };
    },
  });
  server.addService("KeyValueStore", {
    ...allHandlers("KeyValueStore"),
    ping: async () => ({ success: true }),
    Status: async () => {
      if (plan.dying === id && ++timesAsked > 1) fail(JSON.stringify(LAST_LINE));
      const abstains = plan.abstaining === id && !mayGo();
      const role = leads ? "leader" : "follower";
      const membership = { members: [...configuration], configurationIndex: changes, commitIndex: changes };
      return { id, clusterId, pid: process.pid, term: 1, role, abstains, ...membership };
    },
    AddMember: async ({ id: added, nonVoter }) =>
      plan.refusing === undefined
        ? change([...configuration, { id: added, address: addressOf(added), voter: !nonVoter }])
        : { error: plan.refusing, code: "FAILED_PRECONDITION" },
    PromoteMember: async ({ arg }) =>
      change(configuration.map((member) => (member.id === arg ? { ...member, voter: true } : member))),
    RemoveMember: async ({ arg }) => change(configuration.filter((member) => member.id !== arg)),
    TransferLeadership: async () => ({ success: true, leaderId: 0 }),
    GetState: async () => ({ term: 1, isLeader: id === 0 }),
    Put: async ({ key, value }) => {
      store.set(key.toString(), Buffer.from(value));
      return { success: true };
    },
  });
  while (plan.held?.includes(id) === true && !mayGo()) await Bun.sleep(10);
  if (plan.mute === id) setInterval(() => {}, 1000);
  else await server.listen(["127.0.0.1", "::1"], plan.basePort + id).catch((error) => fail(error.message));
}

if (import.meta.main) await serve();
