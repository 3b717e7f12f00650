import { expect, test } from "bun:test";
import { accessedKeyPrefix } from "../../../src/api/load/call-cost.ts";
import { LoadCounters } from "../../../src/api/load/load-counters.ts";
import { LoadTables } from "../../../src/api/load/load-tables.ts";
import { longTest } from "../../long-test.ts";

const CALL = Object.assign(new LoadCounters(), { cost: 30, calls: 1 });

/** A third of the calls come from one of many connections, and go to `heavy`. They are spread over two members. */
function ranked(heavy: (at: number) => string, light: (at: number) => string) {
  const members = [new LoadTables(), new LoadTables()];
  for (let at = 0; at < 6000; at++) {
    const key = at % 3 === 0 ? heavy(at) : light(at);
    const client = { address: "10.0.0.1", port: at % 3 === 0 ? 7 : 1000 + at, user: "kube" };
    members[at % 2]?.addLoadOfClient(client, { method: "Put", key }, CALL, 1);
    members[at % 2]?.prefixes.add(key, CALL);
  }
  const cluster = new LoadTables();
  for (const member of members) cluster.addFromWire(member.shrinkAndExportForMerging());
  return cluster.topRowsForDisplay(20);
}

const hex = (at: number): string => Bun.hash(String(at)).toString(16);

longTest.each<[string, (at: number) => string, (at: number) => string]>([
  [
    "/registry/pods/",
    (at) => `/registry/pods/ns-${at % 50}/${hex(at)}`,
    (at) => `/registry/${"abcde"[at % 5]}s/${at}`,
  ],
  ["/events/", (at) => `/events/node-${at % 20}/${at}`, (at) => `/app${at % 7}/${at}`],
  ["user:", (at) => `user:${hex(at)}`, (at) => `${"abcde"[at % 5]}job-${at}`],
  ["report", (at) => `report${at}`, hex],
  ["session", (at) => `session${hex(at)}`, hex],
])("the heavy client and the prefix %s come first, although the tables overflow", (prefix, heavy, light) => {
  const { total, clients, hosts, prefixes } = ranked(heavy, light);
  expect(prefixes[0]?.prefix.toString()).toBe(prefix);
  expect(prefixes[0]?.load.calls).toBeWithin(1900, 2100);
  expect(clients[0]).toMatchObject({ port: 7, user: "kube", load: { calls: 2000, isEstimate: true } });
  expect(hosts).toMatchObject([{ port: 0, load: { calls: 6000, isEstimate: false } }]);
  expect(total.calls).toBe(6000);
});

test("a later page of a list counts for the prefix of the list", () => {
  expect(accessedKeyPrefix({ kind: "read", key: "/pods/a/b\0", rangeEnd: "/pods0", bytesInRequest: 0 })).toBe(
    "/pods/",
  );
});
