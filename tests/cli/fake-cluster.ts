import { crc32 } from "node:zlib";
import type { Handlers } from "../../src/api/rpc-server.ts";
import type { ClusterStatus, SnapshotReply } from "../../src/net/wire/wire.ts";
import { fakeFrontend } from "./fake-frontend.ts";
import { fakeServer, serverStatus } from "./fake-server.ts";

export type SnapshotHandlers = Pick<Handlers<"KeyValueStore">, "TakeSnapshot" | "ReadSnapshot">;

interface FakeCluster extends AsyncDisposable {
  /** The address of the frontend. */
  readonly address: string;
}

/** Serves a frontend and one server in this process. `hasLeader` tells whether the server is the leader at that moment. */
export async function fakeCluster(
  handlers: Partial<SnapshotHandlers>,
  hasLeader: () => boolean = () => true,
): Promise<FakeCluster> {
  const server = await fakeServer(handlers);
  const frontend = await fakeFrontend({ Status: async () => clusterStatus(server.address, hasLeader()) });
  return {
    address: frontend.address,
    [Symbol.asyncDispose]: async () => {
      await frontend[Symbol.asyncDispose]();
      await server[Symbol.asyncDispose]();
    },
  };
}

/** Returns the reply of TakeSnapshot for a file with these bytes, at entry `index` of term 2. */
export function snapshotReply(bytes: Buffer, index = 5): Partial<SnapshotReply> {
  const checksum = crc32(bytes).toString(16).padStart(8, "0");
  return { index, term: 2, totalBytes: bytes.length, checksum };
}

/** Returns the handlers of a leader that sends this snapshot in chunks of `chunkBytes`. */
export function leaderWith(bytes: Buffer, chunkBytes = 100): SnapshotHandlers {
  return {
    TakeSnapshot: async () => snapshotReply(bytes),
    ReadSnapshot: async ({ offset }) => ({ data: bytes.subarray(offset, offset + chunkBytes) }),
  };
}

function clusterStatus(address: string, hasLeader: boolean): ClusterStatus {
  const server = serverStatus({ role: hasLeader ? "leader" : "follower" });
  const member = { id: server.id, address, reachable: true, supervised: true, voter: true, server };
  return {
    clusterId: server.clusterId,
    members: [{ ...member, name: "", etcdId: "" }],
    version: "dev",
    error: "",
    code: "OK",
    events: [],
  };
}
