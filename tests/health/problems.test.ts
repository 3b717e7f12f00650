import { expect, test } from "bun:test";
import { healthEndpointHandlersByPath } from "../../src/api/http/probes.ts";
import {
  informationalClusterNotices,
  clusterProblems,
  isNotServing,
  serverProblems,
} from "../../src/health/problems.ts";
import type { MemberStatus, ServerStatus } from "../../src/net/wire/wire.ts";
import { serverStatus } from "../cli/fake-server.ts";
import { members, vitals } from "./fake-members.ts";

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
  ["", members(vitals({}), vitals({ indexBytes: 91, certificateSecondsLeft: 30 * 86_400 }), {})],
  [
    "diskLow 0, diskLow 1",
    members(vitals({ freeDiskBytes: 0 }), vitals({ storeBytes: 1e10, freeDiskBytes: 1e9 })),
  ],
  ["quotaLow 0", members(vitals({ storeBytes: 90, quotaBytes: 100 }))],
  ["noSpace", members({ ...vitals({ storeBytes: 100, quotaBytes: 100 }), alarms: ["NOSPACE"] })],
  [
    "indexLow 0, memoryLow 0, descriptorsLow 0",
    members(vitals({ indexBytes: 95, memoryBytes: 90, connections: 90 })),
  ],
  ["largeCallsWait 0", members(vitals({ hasLongGateWaits: true }))],
  ["diskSlow 0, repaired 0", members(vitals({ slowSyncMs: 1200, hasRecentRepair: true }))],
  [
    "certificateExpired 1, certificateExpires 0",
    members(vitals({ certificateSecondsLeft: 9 }), vitals({ certificateSecondsLeft: -9 })),
  ],
  ["limitRefuses", members(vitals({ hasRefusingQuota: true }), vitals({ hasRefusingQuota: true }))],
  ["behind 2", members({ lastApplied: 20_000 }, { lastApplied: 19_000 }, {})],
  ["mixedVersions", members({}, { version: "0.8.9" }, { version: "0.10.0" })],
  ["oldRelease 1", members(null, { version: "0.7.0" }, {})],
  ["unreachable 2, oldClusterVersion", members({ clusterVersion: 4 }, { clusterVersion: 4 }, null)],
  ["", members({ clusterVersion: 5 }, { clusterVersion: 5 }, { clusterVersion: 4 })],
  ["mixedVersions", members({}, { supportedVersion: 3 }, {})],
  ["noLeader, unreachable 0", members(null, {}, {})],
  ["noLeader, unreachable 0, unreachable 1", members(null, null, {})],
  [
    "noMajority, unreachable 0, unreachable 1",
    members(null, null, {}).map((each) =>
      Object.assign(each, {
        failure: { id: each.id, cause: "refused", detail: "" },
      }),
    ),
  ],
  [
    "noMajority, unreachable 0, unreachable 1",
    members(null, null, {}).map((each) =>
      Object.assign(each, {
        server: each.server && serverStatus({ id: 2, role: "follower" }),
      }),
    ),
  ],
])("the problems of a cluster are: %s", (expected, all) => {
  expect(
    clusterProblems(all)
      .map(({ kind, serverId }) => `${kind} ${serverId ?? ""}`.trim())
      .join(", "),
  ).toBe(expected);
});

test("a rate that delays calls at any member is a note, and no problem", () => {
  const delaying = members(vitals({}), vitals({ hasDelayingRate: true }), {});
  expect(clusterProblems(delaying)).toEqual([]);
  expect(informationalClusterNotices(delaying)).toEqual([expect.stringContaining("raftkv limit list")]);
  expect(informationalClusterNotices(members(vitals({}), {}, null))).toEqual([]);
});

const PROBES = ["/health", "/health?serializable=true", "/health?exclude=NOSPACE", "/readyz", "/livez"];

test.each<[Partial<ServerStatus>, readonly number[]]>([
  [{}, [200, 200, 200, 200, 200]],
  [vitals({ slowSyncMs: 1200, memoryBytes: 99, certificateSecondsLeft: 9 }), [200, 200, 200, 200, 200]],
  [{ alarms: ["NOSPACE"] }, [503, 503, 200, 200, 200]],
  [{ alarms: ["CORRUPT"] }, [503, 503, 503, 503, 200]],
  [{ diskFull: true }, [503, 503, 200, 503, 200]],
  [{ stall: "disk" }, [503, 200, 503, 503, 200]],
  [{ diverged: [{ id: 2, address: "", voter: true }] }, [200, 200, 200, 200, 200]],
])("the probes of a server with %j answer %j", async (parts, expected) => {
  const answers = healthEndpointHandlersByPath({
    problems: () => serverProblems(serverStatus({ leaderId: 0, ...parts })),
  });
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
  expect(isNotServing(serverProblems(serverStatus(parts)))).toBe(expected);
});

function setAsideAdviceAt(address: string): string | undefined {
  const [member] = members(vitals({ setAsideWrites: "/data/set-aside-1" }));
  return clusterProblems(member ? [{ ...member, address }] : [])[0]?.text;
}

test("set-aside files are saved outside the pod of their member", () => {
  expect(setAsideAdviceAt("kv-2.kv-headless.storage.svc:2380")?.match(/"[^"]+"/g)).toEqual([
    '"kubectl cp -n storage kv-2:/data/set-aside-1 set-aside-1-of-0"',
    '"raftkv snapshot save set-aside-1-of-0.backup --data-dir set-aside-1-of-0"',
    '"kubectl exec -n storage kv-2 -- rm -r /data/set-aside-1"',
  ]);
  expect(setAsideAdviceAt("db.eu.example.com:2380")).toContain(
    '--data-dir /data/set-aside-1" (if the member has a container',
  );
});

test("a lost majority has a summary without a force, unless starting members cannot cure it", () => {
  const stopped = members(null, null, null);
  expect(clusterProblems(stopped)[0]).toMatchObject({
    summary:
      'There is no majority. Writes need 2 more servers. Start the members that are down: with their files, that loses nothing. If their files are lost, "raftkv check" shows how to recover.',
    text: expect.stringContaining("--force-new-cluster"),
  });
  const damaged = Array.from(stopped, (member) =>
    member.id === 0 ? member : { ...member, waitsFor: "has damaged files" },
  );
  expect(clusterProblems(damaged)[0]?.kind).toBe("noMajority");
  expect(clusterProblems(damaged)[0]?.summary).toBeUndefined();
});
