import { expect, test } from "bun:test";
import { requireDefined } from "../../src/base/assert.ts";
import { unreachableMemberText, lostQuorumAdvice } from "../../src/health/advice.ts";
import { NO_CONNECTION_FLAGS } from "../../src/health/command-text.ts";
import { peerConnectionWarnings } from "../../src/health/connections.ts";
import type { MemberStatus, ServerStatus } from "../../src/net/wire/wire.ts";
import { serverStatus } from "../cli/fake-server.ts";
import { members } from "./fake-members.ts";

const failureOf = (cause: string) => ({ id: 2, cause, detail: "DETAIL" });

/** Returns what is said about server 2, which has no status. */
function textFor(parts: Partial<MemberStatus>, others: Partial<ServerStatus> = {}): string {
  const all = members(others, others, null);
  return unreachableMemberText(
    { members: all, connectionFlags: NO_CONNECTION_FLAGS },
    { ...requireDefined(all[2], "server 2"), ...parts },
  );
}

test.each([
  ["noAddress", '"getent hosts db2"'],
  ["wrongMember", "its record in DNS"],
  ["tls", "certificates"],
])("N3: the cause %s has its own remedy, which touches no process and no files", (cause, remedy) => {
  const text = textFor({ failure: failureOf(cause) });
  expect(text).toStartWith("cannot be reached at db2:1, but may be running: DETAIL.");
  expect(text).toContain(remedy);
  expect(text).not.toMatch(/stop|files/);
});

test.each(["refused", "silent"])("N3: the cause %s does not prove that the process has ended", (cause) => {
  expect(textFor({ failure: failureOf(cause) })).toStartWith(
    "does not respond at db2:1. Connecting fails: DETAIL. If its process has ended",
  );
});

test("N3: a process of another cluster is to be stopped only if DNS is right", () => {
  expect(textFor({ failure: failureOf("wrongMember"), otherServer: "server 0 of cluster b" })).toContain(
    "its record in DNS are right, stop that process",
  );
});

test("N3: a member that was added with a mistyped name can be removed", () => {
  const unstarted = [{ id: 2, address: "db2:1", voter: true }];
  expect(textFor({ failure: failureOf("noAddress") }, { unstarted })).toMatch(
    /DETAIL.*"raftkv member remove 2"/,
  );
});

test.each([
  ["noAddress", true],
  ["wrongMember", true],
  ["refused", false],
])("N3: without a majority because of %s, connections come before the force: %p", (cause, isFirst) => {
  const all = members({}, null, null);
  const failing = all.with(2, { ...requireDefined(all[2], "server 2"), failure: failureOf(cause) });
  expect(
    lostQuorumAdvice({ members: failing, connectionFlags: NO_CONNECTION_FLAGS }).startsWith(
      "Repair the connections",
    ),
  ).toBe(isFirst);
});

test("N3: a broken link is reported, unless its other end is down, removed or has just started", () => {
  const server = serverStatus({ peerFailures: [failureOf("silent")] });
  expect(peerConnectionWarnings(server, members({}, {}, { uptimeMs: 5000 }))).toEqual([
    "cannot connect to server 2 at db2:1: DETAIL. Check the network and the firewalls between them.",
  ]);
  for (const all of [members({}, {}, null), members({}, {}), members({}, {}, { uptimeMs: 4999 })])
    expect(peerConnectionWarnings(server, all)).toEqual([]);
});
