import type { MemberStatus, ServerStatus, Vitals } from "../../src/net/wire/wire.ts";
import { serverStatus } from "../cli/fake-server.ts";

/** Returns members that server 0 leads. null stands for one that does not respond. */
export function members(...servers: readonly (Partial<ServerStatus> | null)[]): readonly MemberStatus[] {
  return servers.map((parts, id) => {
    const role = id === 0 ? "leader" : "follower";
    const server = parts && serverStatus({ id, role, leaderId: 0, lastApplied: 9, ...parts });
    return {
      id,
      address: `db${id}:1`,
      voter: true,
      reachable: server !== null,
      supervised: false,
      name: "",
      etcdId: "",
      server,
    };
  });
}

/** Returns the vitals of an idle member whose limits are all 100, changed by `parts`. */
export function vitals(parts: Partial<Vitals>): Partial<ServerStatus> {
  const used = { memoryBytes: 1, indexBytes: 1, storeBytes: 1, connections: 1, hasRecentRepair: false };
  const reached = { hasRefusingQuota: false, hasDelayingRate: false };
  return {
    vitals: {
      ...used,
      ...reached,
      memoryLimitBytes: 100,
      indexLimitBytes: 100,
      connectionsLimit: 100,
      ...parts,
    },
  };
}
