import { expect } from "bun:test";
import { mkdir, rm } from "node:fs/promises";
import { typedRpc, RPCS } from "../../../src/client/core/rpcs.ts";
import { raftkv } from "../../cli/raftkv-process.ts";
import { needsProgram } from "../../needs.ts";
import { AUTH, clientOf, FollowedEtcd, linkTo, poll, put, versions } from "./followed-etcd.ts";

const { longTest } = needsProgram("go");

longTest.each(versions("3.7"))(
  "Y7: no key is readable with rights that etcd %s had ended before, and a takeover keeps the warning",
  async (version) => {
    await using pair = await FollowedEtcd.create(version);
    const root = clientOf(pair.source);
    const run = (user: string, ...args: string[]) =>
      raftkv([...args, "--address", pair.standby.clientAddress(0), "--user", `${user}:${user}`]);
    const scratch = `${pair.standby.directory}/scratch`;
    await mkdir(scratch);
    await pair.start();
    await pair.startAgent("--temp-dir", scratch);
    using alice = linkTo(pair.standby, "alice");
    await root.call(typedRpc(AUTH, "RoleAdd"), { name: "reader" });
    const perm = { key: Buffer.from("a"), range_end: Buffer.from("z") };
    await root.call(typedRpc(AUTH, "RoleGrantPermission"), { name: "reader", perm });
    await pair.enableUsers();
    await root.call(typedRpc(AUTH, "UserGrantRole"), { user: "alice", role: "reader" });
    await put(pair.source, "secret");
    await pair.untilKey("secret");
    const request = { key: Buffer.from("secret"), serializable: true };
    await expect(alice.callWithoutLoginRetry(RPCS.range, request)).rejects.toThrow("user name is empty");
    await poll("alice's rights", () => alice.call(RPCS.range, request));

    // From here on, the agent gets no snapshot.
    await rm(scratch, { recursive: true });
    await root.call(typedRpc(AUTH, "UserDelete"), { name: "alice" });
    await poll(
      "the note",
      async () => JSON.parse((await pair.follow("status", "--json").ended).output).awaitsUsers,
    );
    await expect(alice.call(RPCS.range, request)).rejects.toThrow("only root");
    const commands = [["get", "secret", "--consistency", "local"], ["history", "secret"], ["du"]];
    for (const { stderr } of await Promise.all(commands.map((args) => run("alice", ...args))))
      expect(stderr).toContain("only root");

    await pair.source.kill([0]);
    expect((await pair.follow("takeover", "--source-is-lost", "--yes").ended).output).toContain("work again");
    const { stdout, exitCode } = await run("root", "check");
    expect([exitCode, (await pair.follow("status").ended).code]).toEqual([1, 1]);
    await run("root", "role", "add", /users-checked-\w+/.exec(stdout)?.[0] ?? "");
    expect(await pair.follow("status").ended).toMatchObject({ code: 0 });
  },
);
