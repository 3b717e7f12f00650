import { expect, test } from "bun:test";
import { connectionFlagsForAdvice } from "../../src/cli/shared/connection/call-flags.ts";
import { informationalClusterNotices, clusterProblems } from "../../src/health/problems.ts";
import type { MemberStatus } from "../../src/net/wire/wire.ts";
import { members, vitals } from "./fake-members.ts";

const NEW = { clusterVersion: 5 };
const FOLLOWER = { ...NEW, role: "follower" };

const textOf = (all: readonly MemberStatus[]): string =>
  clusterProblems(all)
    .map(({ text }) => text)
    .join("\n");

test.each<[string, string, readonly MemberStatus[]]>([
  ["one of three", "--rejoin", members(NEW, NEW, null)],
  ["two of five", "--rejoin", members(NEW, NEW, NEW, null, null)],
  ["one of two", "--force", members(FOLLOWER, null)],
  ["two of three", "--force", members(FOLLOWER, null, null)],
  ["one of three, beside one that abstains", "--force", members(FOLLOWER, { ...NEW, abstains: true }, null)],
])("P9: with %s lost, the only advice is %s", (_, expected, all) => {
  const ways = ["--rejoin", "raftkv replace", "member remove", "--force"];
  expect(ways.filter((way) => textOf(all).includes(way))).toEqual([expected]);
});

test("the force is advised at the member with the most complete log", () => {
  const [longer, later] = [
    { leaderId: undefined as never, lastLogIndex: 9, lastLogTerm: 1 },
    { leaderId: undefined as never, lastLogIndex: 8, lastLogTerm: 2 },
  ];
  expect(textOf(members(null, longer, later, null, null))).toContain("start server 2,");
});

test.each([
  [0, 0, 0, 0],
  [2, 0, 0, 1],
  [3, 3_599_000, 1, 0],
  [3, 3_600_000, 0, 1],
])("%d crashes and %d ms of uptime are %d problems and %d notes", (crashes, uptimeMs, problems, notes) => {
  const all = members({ ...vitals({ crashes }), uptimeMs });
  expect([clusterProblems(all).length, informationalClusterNotices(all).length]).toEqual([problems, notes]);
});

test("advised commands have the connection flags, and no password", () => {
  const connection = {
    given: { address: "a:1,b:1", tls: "my tls", user: "root:secret" },
    addresses: ["a:1", "b:1"],
    tlsFiles: { ca: "my tls/ca.crt", cert: null, key: null },
    login: { name: "root" },
  };
  const full = members({ alarms: ["NOSPACE"] });
  const [problem] = clusterProblems(full, null, undefined, connectionFlagsForAdvice(connection, "b:1"));
  expect<unknown>(problem?.text.match(/"[^"]*"/g)).toEqual([
    `"raftkv alarm disarm --address b:1 --tls 'my tls' --user root"`,
    `"raftkv du --address b:1 --tls 'my tls' --user root"`,
    `"raftkv compact --address b:1 --tls 'my tls' --user root"`,
  ]);
});

test("a member that waits with damaged files is not passed over as the survivor", () => {
  const all = members(null, { lastLogIndex: 96, lastLogTerm: 2 }, null);
  const waiting = Array.from(all, (each) =>
    each.id === 0 ? { ...each, waitsFor: "has damaged files" } : each,
  );
  expect(textOf(waiting)).toContain("beyond term 2, index 96 in the directory of server 0,");
  expect(textOf(all)).not.toContain("inspect");
});

test.each([
  [{ reportedIndex: 21, reportAgeMs: 0 }, "reaches entry 21, so a restore keeps more"],
  [{ reportedIndex: 21, reportAgeMs: 9000 }, "reaches entry 21 or further, so a restore keeps more"],
  [{ reportedIndex: 20, reportAgeMs: 0 }, "reaches entry 20, but server 0 knows only the entries up to 18"],
  [{ reportedIndex: 18, reportAgeMs: 0 }, "reaches entry 18, so a force keeps all"],
  [{ reportedIndex: 18, reportAgeMs: 9000 }, "ends at an unknown entry"],
  [{ reportAgeMs: 0 }, "ends at an unknown entry"],
  [{}, "ends at an unknown entry"],
])("beside a survivor, an archive with %j %s", (report, expected) => {
  const archives = [{ name: "/a", lagMs: 0, mayLagMore: false, intervalMs: 0, fault: "", ...report }];
  const text = textOf(members({ ...FOLLOWER, lastLogIndex: 20, commitIndex: 18, archives }, null, null));
  expect(text).toContain(`up to entry 20. The archive /a ${expected}`);
});

test.each([21, 20, 18, 0])(
  "the advice names the fault of an archive that reaches entry %d",
  (reportedIndex) => {
    const fault = "has objects that were lost or altered";
    const archive = { name: "/a", lagMs: 0, mayLagMore: false, intervalMs: 0, fault, reportAgeMs: 0 };
    const survivor = { ...FOLLOWER, lastLogIndex: 20, commitIndex: 18 };
    const text = textOf(members({ ...survivor, archives: [{ ...archive, reportedIndex }] }, null, null));
    const isRestoreOffered = text.includes("To restore it");
    expect(isRestoreOffered).toBe(reportedIndex !== 18);
    expect(text.includes(`Verify it before a restore, because it ${fault}. To restore it`)).toBe(
      isRestoreOffered,
    );
  },
);

test("a lost majority is put in doubt while a voter still has a leader", () => {
  const all = members(null, FOLLOWER, null);
  Object.assign(all[0] ?? {}, { failure: { id: 0, cause: "refused", detail: "" } });
  expect(textOf(all)).toContain("force nothing, and check at db1:1");
  Object.assign(all[1]?.server ?? {}, { leaderId: undefined });
  expect(textOf(all)).not.toContain("force nothing");
});

const withStranger = (all: readonly MemberStatus[]): string =>
  textOf(all.with(2, { ...all[2], otherServer: "server 0 of cluster new" } as MemberStatus));

test("another cluster at a member's address may be the successor only if this one has lost its majority", () => {
  expect(withStranger(members(FOLLOWER, null, null))).toContain("restart the frontends");
  expect(withStranger(members(NEW, NEW, null))).not.toContain("restart");
});
