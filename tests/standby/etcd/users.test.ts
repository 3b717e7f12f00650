import { expect } from "bun:test";
import { mkdir, rm } from "node:fs/promises";
import { typedRpc } from "../../../src/client/commands/typed-rpc.ts";
import { RPCS } from "../../../src/client/core/rpcs.ts";
import { raftkv } from "../../cli/raftkv-process.ts";
import { needsProgram } from "../../needs.ts";
import { untilSaid } from "../releases/pair.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { AUTH, ETCD_FLAGS, clientOf, FollowedEtcd, linkTo, poll, put, versions } from "./followed-etcd.ts";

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

longTest.each([
  ...versions("3.4").map((version) => [version, "this build"] as const),
  ["3.7", "release 0.8"] as const,
])(
  "Y8: a standby with a root password keeps it behind etcd %s without users, with an agent of %s",
  async (version, release) => {
    await using pair = await FollowedEtcd.create(version);
    const { source, standby } = pair;
    await Bun.write(`${standby.directory}/password`, "root");
    await Promise.all([
      source.start(0),
      standby.start(0, { flags: [...ETCD_FLAGS, `--root-password-file=${standby.directory}/password`] }),
    ]);
    const program = release === "this build" ? EXECUTABLE : await earlierRelease("9f757db6");
    const agent = standby.spawn("agent", [program, ...pair.argumentsOf("run")]);
    await untilSaid(agent, "the standby equals the source");
    if (release === "this build") {
      // The standby has a user and the source has no key yet, which must not look like a wiped source.
      await agent.stop("SIGTERM");
      pair.follow("run");
    }
    await put(source, "secret");
    await pair.untilKey("secret");
    using stranger = linkTo(standby);
    const request = { key: Buffer.from("secret"), serializable: true };
    await expect(stranger.callWithoutLoginRetry(RPCS.range, request)).rejects.toThrow("user name is empty");
    expect(JSON.parse((await pair.follow("status", "--json").ended).output).awaitsUsers).toBeFalsy();
  },
);

longTest(
  "Y8: a standby with --require-auth keeps the users that it has copied when etcd disables authentication",
  async () => {
    await using pair = await FollowedEtcd.create("3.7");
    await pair.start();
    await pair.enableUsers();
    await (await pair.startAgent()).stop("SIGTERM");
    await pair.standby.stop([0]);
    await pair.standby.start(0, { flags: ["--require-auth"] });
    await clientOf(pair.source).call(typedRpc(AUTH, "AuthDisable"), {});
    await untilSaid(pair.follow("run"), "keeps its own users");
    await put(pair.source, "secret");
    await pair.untilKey("secret");
    using stranger = linkTo(pair.standby);
    const request = { key: Buffer.from("secret"), serializable: true };
    await expect(stranger.callWithoutLoginRetry(RPCS.range, request)).rejects.toThrow("user name is empty");
  },
);
