import { afterAll, afterEach, expect, setSystemTime, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  copyClusterSecret,
  createClusterSecret,
  recordListenStart,
  ClusterSecret,
} from "../../src/auth/cluster-secret.ts";

const directory = mkdtempSync(join(tmpdir(), "raftkv-secret-"));

afterEach(() => setSystemTime());

afterAll(() => {
  rmSync(directory, { recursive: true });
});

test("a proof stays valid when the clock is set forward", () => {
  createClusterSecret(join(directory, "secret"));
  const secret = new ClusterSecret(join(directory, "secret"));
  recordListenStart(1);
  const proof = secret.proofFor("localhost:1") ?? "";
  setSystemTime(Date.now() + 3_600_000);
  expect(secret.verifyProof(proof, "127.0.0.1", 1)).toBe(true);
});

test("a file that is no secret is not copied", () => {
  const [other, copy] = [join(directory, "other"), join(directory, "copy")];
  writeFileSync(other, "x".repeat(65), { mode: 0o600 });
  for (const source of [other, directory, "/dev/zero"]) {
    expect(() => copyClusterSecret(source, copy)).toThrow("not a secret");
  }
  expect(existsSync(copy)).toBe(false);
});

test("a given secret counts between machines, but only at the member that was called", () => {
  const addresses = ["m1.test:7"];
  const secret = new ClusterSecret(null, { text: "a".repeat(32), advertisedAddresses: addresses });
  const other = new ClusterSecret(null, { text: "b".repeat(32), advertisedAddresses: addresses });
  recordListenStart(7);
  const proofs = [secret.proofFor("m1.test:7"), secret.proofFor("m2.test:7"), other.proofFor("m1.test:7")];
  expect(proofs.map((proof) => secret.verifyProof(proof ?? "", "10.0.0.1", 7))).toEqual([true, false, false]);
});

function at<T>(timeMs: number, act: () => T): T {
  setSystemTime(timeMs);
  try {
    return act();
  } finally {
    setSystemTime();
  }
}

test.each([
  [20_000, true],
  [7_200_000, false],
])("a member whose clock is %d ms behind adapts to a peer that has just started: %p", (behindMs, adapts) => {
  const given = { text: "s".repeat(32), advertisedAddresses: [] };
  const [slow, started] = [new ClusterSecret(null, given), new ClusterSecret(null, given)];
  const nowMs = Date.now();
  const slowIsAccepted = (): boolean => {
    const proof = at(nowMs - behindMs, () => slow.proofFor("10.0.0.2:2") ?? "");
    return at(nowMs + 10, () => started.verifyProof(proof, "10.0.0.2", 2));
  };
  at(nowMs - behindMs, () => recordListenStart(1));
  at(nowMs, () => recordListenStart(2));
  expect(slowIsAccepted()).toBe(false);
  const call = at(nowMs, () => started.proofFor("10.0.0.1:1") ?? "");
  expect(at(nowMs - behindMs, () => slow.verifyProof(call, "10.0.0.1", 1))).toBe(true);
  expect(slowIsAccepted()).toBe(adapts);
});
