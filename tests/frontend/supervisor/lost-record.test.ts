import { expect, test } from "bun:test";
import type { Cluster } from "../../../src/routing/calls/cluster.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import { INITIAL_HARD_STATE } from "../../../src/engine/raft/hard-state.ts";
import { ANONYMOUS_PLAINTEXT_DIALER } from "../../../src/net/dialer.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { encodeStateFile } from "../../../src/engine/storage/state-file.ts";
import {
  findClusterWithoutClusterJson,
  seedsToProbeForRunningCluster,
} from "../../../src/frontend/supervisor/lost-record.ts";
import type { ServerIdentity } from "../../../src/engine/storage/identity.ts";
import type { LocalServers } from "../../../src/frontend/supervisor/local-servers.ts";
import { ProcessTable } from "../../../src/frontend/supervisor/process-table.ts";
import { fakeServer, serverStatus } from "../../cli/fake-server.ts";

/** Returns the cluster that is found by the state files of these servers. */
async function findAmong(...identities: readonly ServerIdentity[]): Promise<Cluster | null> {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/state");
  for (const identity of identities) {
    const state = { identity, hardState: INITIAL_HARD_STATE, snapshot: null, log: [] };
    await fs.writeFile(`/state/server_${identity.serverId}.json`, encodeStateFile(state));
  }
  return findClusterWithoutClusterJson(
    ANONYMOUS_PLAINTEXT_DIALER,
    fs,
    "/state",
    async () => [],
    createLogger("test"),
  );
}

test("P7: the members are the servers with state files, and those that these name", async () => {
  const moved = { id: 2, address: "10.0.0.3:9003", voter: true };
  const cluster = await findAmong(
    { clusterId: "c", serverId: 0, members: initialConfiguration([0, 1]) },
    { clusterId: "c", serverId: 1, members: [...initialConfiguration([0, 1]), moved], membersFrom: 5 },
    { clusterId: "c", serverId: 7, members: [] },
  );
  const [first, second, last] = initialConfiguration([0, 1, 7]);
  expect(cluster).toEqual({ clusterId: "c", members: [first, second, moved, last] as Cluster["members"] });
});

test("P10: state files of different clusters are refused", async () => {
  const members = initialConfiguration([0, 1]);
  const finding = findAmong(
    { clusterId: "c", serverId: 0, members },
    { clusterId: "d", serverId: 1, members },
  );
  await expect(finding).rejects.toMatchObject({
    code: "failedPrecondition",
    message: expect.stringMatching(/server_<i>\.json files belong to different clusters: [^\n]+$/),
  });
});

test("an empty directory holds no cluster", async () => {
  expect(await findAmong()).toBeNull();
});

test.each([
  [false, [0]],
  [true, []],
])(
  "a server that was started by hand elsewhere is adopted, unless the machine is shared: %p",
  async (isShared, ids) => {
    await using server = await fakeServer({
      Status: async () => serverStatus({ id: 0, pid: process.pid }),
    });
    const local = {
      processes: new ProcessTable("/nowhere/raft_state"),
      addressOf: () => server.address,
      authenticator: { dialer: ANONYMOUS_PLAINTEXT_DIALER },
    } as unknown as LocalServers;
    expect(await seedsToProbeForRunningCluster(local, [0], isShared)).toEqual(
      ids.map((id) => ({ id, address: server.address })),
    );
  },
);
