import { expect, test } from "bun:test";
import { appendFileSync, mkdirSync, writeFileSync } from "node:fs";
import { RpcServer } from "../../../../src/api/rpc-server.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import { createUnaryMethod } from "../../../../src/net/grpc/server/unary-method.ts";
import { RPC } from "../../../../src/net/methods.ts";
import { etcdError } from "../../../../src/net/wire/etcd-errors.ts";
import { longTest } from "../../../long-test.ts";
import { raftkv, spawnRaftkv } from "../../raftkv-process.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";

function record(directory: string, member: number, text: string, hoursAgo = 0): void {
  const event = { id: text, kind: "userChanged", text, timeMs: Date.now() - hoursAgo * 3_600_000 };
  mkdirSync(`${directory}/server_${member}`, { recursive: true });
  writeFileSync(`${directory}/server_${member}.json`, "");
  appendFileSync(`${directory}/server_${member}/events.jsonl`, encodeTextRecord(JSON.stringify(event)));
}

test.concurrent(
  "--files merges the events from --since on, prints no control characters, and reports damage",
  async () => {
    await using directory = await temporaryDirectory();
    record(directory.path, 0, "old", 13);
    for (const member of [0, 1]) record(directory.path, member, "second\u001B[2J", 1);
    record(directory.path, 1, "first", 2);
    appendFileSync(`${directory.path}/server_1/events.jsonl`, "junk\n");
    const { stdout, stderr } = await raftkv(["events", "--files", directory.path, "--since", "12h"]);
    expect(stdout).toMatch(/^\S+ {2}first\n\S+ {2}second\P{Cc}+\n$/u);
    expect(stderr).toContain("member 1 has a damaged journal");
  },
);

test.concurrent("--follow prints each event once, also an old one that arrives late", async () => {
  await using directory = await temporaryDirectory();
  record(directory.path, 0, "first");
  await using child = spawnRaftkv(["events", "--files", directory.path, "--follow", "--json"]);
  const reader = child.stdout.getReader();
  const next = async () => JSON.parse(new TextDecoder().decode((await reader.read()).value)).text;
  expect(await next()).toBe("first");
  record(directory.path, 0, "late", 1);
  expect(await next()).toBe("late");
  child.kill("SIGINT");
  expect([await child.exited, (await reader.read()).done]).toEqual([130, true]);
});

test.concurrent("--files ignores the variables of etcdctl", async () => {
  await using directory = await temporaryDirectory();
  record(directory.path, 0, "first");
  const env = { ETCDCTL_ENDPOINTS: "no address" };
  const { stdout } = await raftkv(["events", "--files", "."], { env, cwd: directory.path });
  expect(stdout).toContain("first");
});

async function memberWith(text: string) {
  const server = new RpcServer();
  const reply = async () => ({ events: [{ id: text, kind: "userChanged", text }], members: [{ id: 0 }] });
  server.addService("Journal", { Events: reply, Timeline: reply });
  const address = `127.0.0.1:${await server.listen(["127.0.0.1"], 0)}`;
  return { address, text, [Symbol.asyncDispose]: () => server.close() };
}

longTest("--follow goes on at another address when its member stops", async () => {
  await using one = await memberWith("one");
  await using two = await memberWith("two");
  await using child = spawnRaftkv(["events", "--follow", "--address", `${one.address},${two.address}`]);
  const reader = child.stdout.getReader();
  const next = async () => new TextDecoder().decode((await reader.read()).value);
  const [used, other] = (await next()).includes(one.text) ? [one, two] : [two, one];
  await used[Symbol.asyncDispose]();
  expect(await next()).toContain(other.text);
});

test.concurrent.each([
  ["request timed out", true],
  ["permission denied", false],
] as const)("a login that ends with %s names the ways without a majority: %p", async (error, hasAdvice) => {
  await using stack = new AsyncDisposableStack();
  const server = stack.adopt(new RpcServer(), (each) => each.close());
  server.addMethods([
    [RPC.Auth.Authenticate.path, createUnaryMethod((_, call) => call.fail(etcdError(error)))],
  ]);
  const address = `127.0.0.1:${await server.listen(["127.0.0.1"], 0)}`;
  const { stderr } = await raftkv(["events", "--address", address, "--user", "root:pw", "--timeout", "50"]);
  expect(stderr).toContain("cannot log in");
  expect(/--secret.*--files/s.test(stderr)).toBe(hasAdvice);
});
