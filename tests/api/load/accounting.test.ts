import { expect, test } from "bun:test";
import { LoadAccounting } from "../../../src/api/load/accounting.ts";
import { FinishedCallPublisher } from "../../../src/api/load/finished-calls.ts";
import { NO_CREDENTIALS_AUTHENTICATOR } from "../../../src/auth/identity.ts";
import type { ServerCall } from "../../../src/net/grpc/server/server-call.ts";
import { CallRecord } from "../../../src/net/grpc/server/call-record.ts";

function member() {
  const calls = new FinishedCallPublisher({ authenticator: NO_CREDENTIALS_AUTHENTICATOR });
  const time = { nowMs: 1_000_000, endSecond: (): void => {} };
  let draws = 0;
  const accounting = new LoadAccounting({
    finishedCallPublisher: calls,
    clock: { setTimer: (_, action) => ((time.endSecond = action), { cancel: () => {} }) },
    nowEpochMs: () => time.nowMs,
    randomInt: (min, max) => min + (Number(Bun.hash.crc32(String(draws++))) % (max - min + 1)),
  });
  const call = (method: string, port: number, key: string, sentBytes: number, elapsedMs: number): void => {
    const request = Buffer.concat([Buffer.of(0x0a, key.length), Buffer.from(key)]);
    const connection = { remoteAddress: "10.0.0.1", remotePort: port };
    const fake = {
      connection,
      header: () => null,
      record: Object.assign(new CallRecord(), { request, receivedBytes: 50, sentBytes }),
    };
    const path = method.startsWith("/") ? method : `/etcdserverpb.KV/${method}`;
    calls.reportCallEnded(path, fake as unknown as ServerCall, 0, elapsedMs);
  };
  const pass = (seconds: number): void => {
    time.nowMs += 1000 * seconds;
    time.endSecond();
  };
  return { call, pass, top: () => accounting.recentLoad(5).tables.topRowsForDisplay(20) };
}

test("a few large lists rank above many clients that wait long, and a sample is called an estimate", () => {
  const { call, top } = member();
  for (let at = 0; at < 20_000; at++) call("Put", 100 + (at % 199), `/registry/leases/${at}`, 30, 900);
  for (let at = 0; at < 30; at++) call("Range", 7, "/registry/pods/", 1_000_000, 5);
  const { clients, total } = top();
  expect(clients[0]).toMatchObject({ port: 7, method: "Range", load: { calls: 30, bytesOut: 30_000_000 } });
  expect(total.calls).toBeWithin(19_000, 21_000);
  expect(total.isEstimate).toBe(true);
});

test("a lasting flood is sampled from the start of each second, and counting is exact again after it", () => {
  const { call, pass, top } = member();
  for (let second = 0; second < 3; second++) {
    for (let at = 0; at < 9000; at++) call("Put", at % 3 === 0 ? 7 : 100 + (at % 199), "/a/b", 30, 2);
    pass(1);
  }
  expect(top().total.calls).toBeWithin(25_000, 29_000);
  expect(top().clients[0]?.port).toBe(7);
  pass(6);
  call("Put", 1, "/a/b", 30, 2);
  expect(top().total).toMatchObject({ calls: 1, isEstimate: false });
});

test("light load is exact, and leaves the window", () => {
  const { call, pass, top } = member();
  call("Put", 1, "/a/b", 30, 2);
  pass(5);
  expect(top().total).toMatchObject({ calls: 1, writes: 1, timeUs: 2000, isEstimate: false });
  pass(1);
  expect(top().clients).toEqual([]);
});

test.each(["/raft.Load/Top", "/raft.Limits/ListLimits", "/raft.Backup/ReportArchived"])(
  "a member that passes %s on does not appear as a client",
  (path) => {
    const { call, top } = member();
    call(path, 1, "", 30, 2);
    expect(top().clients).toEqual([]);
  },
);
