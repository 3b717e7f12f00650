import { expect, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { errorAfterPartialWork, exitCodeOf } from "../../../../src/cli/shared/process/exit-codes.ts";
import { etcdError } from "../../../../src/net/wire/etcd-errors.ts";
import { runCommand } from "../../command-answer.ts";
import { fakeFrontend, freePort } from "../../fake-frontend.ts";

test.each([
  ["too many requests", 3],
  ["request timed out", 4],
  ["permission denied", 5],
  ["user name is empty", 5],
  ["authentication failed, invalid user ID or password", 5],
  ["request is too large", 6],
] as const)("a put that gets %j exits with %d", async (message, exitCode) => {
  await using frontend = await fakeFrontend({ WhoAmI: async () => ({}) }, () =>
    Promise.reject(etcdError(message)),
  );
  expect((await runCommand(["put", "k", "v", "--address", frontend.address])).exitCode).toBe(exitCode);
});

test.each([
  ["get k", 3],
  ["delete k", 3],
  ["edit k", 3],
  ["watch k", 3],
  ["status", 3],
  ["user list", 3],
  ["check", 1],
])("without a cluster, %s exits with %d", async (line, exitCode) => {
  const address = `127.0.0.1:${await freePort()}`;
  expect((await runCommand([...line.split(" "), "--address", address])).exitCode).toBe(exitCode);
});

test("after some writes, an outage does not claim that nothing was done", () => {
  expect(exitCodeOf(errorAfterPartialWork(new RaftKvError("unavailable", "down")))).toBe(4);
  expect(exitCodeOf(errorAfterPartialWork(new RaftKvError("permissionDenied", "denied")))).toBe(5);
});
