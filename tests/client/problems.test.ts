import { expect, test } from "bun:test";
import { probes } from "../../src/api/http/probes.ts";
import { clusterProblems, hangs, serverProblems } from "../../src/client/problems.ts";
import type { MemberStatus, ServerStatus } from "../../src/net/wire/wire.ts";
import { serverStatus } from "../cli/fake-server.ts";

/** Returns members that server 0 leads. null stands for one that does not respond. */
function members(...servers: readonly (Partial<ServerStatus> | null)[]): readonly MemberStatus[] {
  return servers.map((parts, id) => {
    const role = id === 0 ? "leader" : "follower";
    const server = parts && serverStatus({ id, role, leaderId: 0, lastApplied: 9, ...parts });
    return { id, address: `db${id}:1`, voter: true, reachable: server !== null, supervised: false, server };
  });
}

test.each<[string, readonly MemberStatus[]]>([
  ["", members({}, {}, {})],
  ["", members({}, { alarms: ["NOSPACE"], lastApplied: 8 }, {})],
  ["corrupt, noSpace", members({ alarms: ["NOSPACE", "CORRUPT"] }, { alarms: ["NOSPACE", "CORRUPT"] }, {})],
  ["diverged 2, unreachable 2", members({ diverged: [{ id: 2, address: "", voter: true }] }, {}, null)],
  [
    "diskHangs 2, diskFull 1, commitHangs 0",
    members({ stall: "commit" }, { diskFull: true }, { stall: "disk" }),
  ],
  ["indexFull 0, cutOff 2, catchingUp 1", members({ indexFull: true }, { abstains: true }, { leaderId: 1 })],
  ["diskLow 1", members({}, { usage: { memoryBytes: 1, diskBytes: 1, freeDiskBytes: 0 } }, {})],
  ["noLeader, unreachable 0", members(null, {}, {})],
  ["noMajority, unreachable 0, unreachable 1", members(null, null, {})],
])("the problems of a cluster are: %s", (expected, all) => {
  expect(
    clusterProblems(all)
      .map(({ kind, serverId }) => `${kind} ${serverId ?? ""}`.trim())
      .join(", "),
  ).toBe(expected);
});

const PROBES = ["/health", "/health?serializable=true", "/health?exclude=NOSPACE", "/readyz", "/livez"];

test.each<[Partial<ServerStatus>, readonly number[]]>([
  [{}, [200, 200, 200, 200, 200]],
  [{ alarms: ["NOSPACE"] }, [503, 503, 200, 200, 200]],
  [{ alarms: ["CORRUPT"] }, [503, 503, 503, 503, 200]],
  [{ diskFull: true }, [503, 503, 200, 503, 200]],
  [{ stall: "disk" }, [503, 200, 503, 503, 200]],
  [{ diverged: [{ id: 2, address: "", voter: true }] }, [200, 200, 200, 200, 200]],
])("the probes of a server with %j answer %j", async (parts, expected) => {
  const answers = probes({ problems: () => serverProblems(serverStatus({ leaderId: 0, ...parts })) });
  const statusOf = async (probe: string): Promise<number | undefined> => {
    const { pathname, searchParams } = new URL(probe, "http://localhost");
    return (await answers.get(pathname)?.(searchParams))?.status;
  };
  expect(await Promise.all(PROBES.map(statusOf))).toEqual([...expected]);
});

test.each<[Partial<ServerStatus>, boolean]>([
  [{ alarms: ["NOSPACE", "CORRUPT"], diskFull: true }, false],
  [{ stall: "disk" }, true],
  [{ stall: "commit" }, true],
])("whether a server with %j hangs is %j", (parts, expected) => {
  expect(hangs(serverProblems(serverStatus(parts)))).toBe(expected);
});
