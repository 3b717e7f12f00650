import { expect, test } from "bun:test";
import { ClientStream } from "../../../../src/net/grpc/client/client-stream.ts";
import { GrpcClient } from "../../../../src/net/grpc/client/client.ts";
import { STATUS } from "../../../../src/net/grpc/status.ts";
import { methodPathsWhere } from "../../../../src/net/methods.ts";
import { atSite } from "../../recording/simulated-site.ts";

// Clients read UNIMPLEMENTED as "this release is too old", and do not try another member.
test("a member that waits for its cluster calls no method unknown", () =>
  atSite(1, async (site) => {
    const [machine] = site.machines;
    machine.flags.initialCluster = site.machines.map(({ address }) => address);
    machine.start();
    await site.sleep(1000);
    const client = new GrpcClient(machine.address, { maxMessageBytes: Infinity });
    const paths = methodPathsWhere(({ service }) =>
      ["History", "Sizes", "Backup", "Load", "Journal", "Limits"].includes(service),
    );
    const calls = [...paths].map((path) => new ClientStream(client, path, { timeoutMs: 1000 }));
    await site.sleep(100);
    const statuses = calls.map(({ outcome }) => outcome?.error?.status);
    expect(statuses).toContain(STATUS.unavailable);
    expect(statuses).not.toContain(STATUS.unimplemented);
    expect(statuses).not.toContain(undefined);
  }));
