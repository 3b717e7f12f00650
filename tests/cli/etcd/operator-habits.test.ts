import { expect } from "bun:test";
import { EXECUTABLE } from "../../harness/programs.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { raftkv, spawnRaftkv } from "../raftkv-process.ts";
import { temporaryDirectory } from "../temporary-directory.ts";
import { needs } from "../../needs.ts";
import { shortenCertificate } from "../../harness/issued-certificates.ts";

const PEER_LINE = "established TCP streaming connection with remote peer";
const UNSHARE = ["unshare", "--net", "--map-root-user"];
const HAS_NAMESPACES = Bun.spawnSync(["env", ...UNSHARE, "ip", "link"]).success;

async function logged(member: LoggedProcess, text: string): Promise<void> {
  await waitFor(text, () => member.output().includes(text));
}

longTest("a cluster grows and shrinks without etcdctl, and its members log etcd's lines", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  const run = (...args: string[]) => raftkv(["--endpoints", members.clientUrl(0), "member", ...args]);
  const first = await members.start(0);
  await logged(first, '"status":"SERVING"');
  expect(first.output()).not.toContain(PEER_LINE);
  expect((await run("add", "m0", "--peer-urls", members.peerUrl(1))).stderr).toContain("already named m0");
  expect((await run("add", "a,b", "--peer-urls", members.peerUrl(1))).exitCode).toBe(2);
  const unstarted = JSON.parse((await run("add", "m2", "--peer-urls", members.peerUrl(2), "--json")).stdout);
  const flags = (await run("add", "m1", "--peer-urls", members.peerUrl(1), "--learner")).stdout
    .trim()
    .split(" ");
  const second = await members.start(1, { flags });
  await logged(second, PEER_LINE);
  expect((await run("promote", unstarted.etcdId)).exitCode).toBe(6);
  expect((await run("remove", unstarted.etcdId)).exitCode).toBe(0);
  await waitFor("m1 votes", async () => (await run("promote", "m1")).exitCode === 0);
  expect((await run("remove", "m1")).exitCode).toBe(0);
  await second.ended;
  const removed = members.launch(1, { flags });
  await removed.ended;
  expect(removed.output()).toContain("the member has been permanently removed from the cluster");
  expect(removed.output()).not.toContain(PEER_LINE);
});

longTest(
  "only a member with data starts with --discovery, and it logs the port that was chosen",
  async () => {
    await using members = await Deployment.create({ style: "etcd" });
    const discovery = "--discovery=https://example.invalid";
    await logged(members.launch(0, { flags: [discovery] }), "--discovery is not supported");
    const first = await members.start(0);
    await first.stop("SIGTERM");
    const member = await members.start(0, { flags: [discovery, "--listen-client-urls=http://localhost:0"] });
    expect(member.output()).toContain("discovery is not supported");
    const [, address = ""] = /serving client traffic.*"address":"(.*?)"/.exec(member.output()) ?? [];
    expect((await raftkv(["history", "/config/", "--endpoints", address])).stderr).toContain("add --prefix");
  },
);

longTest("check names a connected client whose certificate expires, but only to root", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  const at = { cwd: members.directory };
  for (const args of ["server 127.0.0.1", "client root", "client bob", "client alice"])
    await raftkv(["cert", ...args.split(" ")], at);
  await shortenCertificate(`${members.directory}/ca`, `${members.directory}/alice`, "alice", []);
  const url = `https://${members.clientAddress(0)}`;
  const tls =
    "--cert-file=server/tls.crt --key-file=server/tls.key --trusted-ca-file=ca/ca.crt --client-cert-auth";
  await members.start(0, { flags: [`--listen-client-urls=${url}`, ...tls.split(" ")] });
  const argsOf = (user: string, command: string): string[] =>
    `${command} --endpoints ${url} --cacert ca/ca.crt --cert ${user}/tls.crt --key ${user}/tls.key`.split(
      " ",
    );
  const run = async (user: string, command: string): Promise<string> =>
    (await raftkv(argsOf(user, command), at)).stdout;
  expect(JSON.parse(await run("bob", "put k v --json")).key).toBe("k");
  await using watch = spawnRaftkv(argsOf("alice", "watch k"), at);
  await waitFor("alice is named", async () =>
    (await run("root", "check")).includes("client alice at 127.0.0.1"),
  );
  watch.kill();
  await waitFor("alice is gone", async () => !(await run("root", "check")).includes("alice"));
  await Bun.write(`${members.directory}/password`, "pw");
  for (const command of ["user add root --new-password-file password", "user grant root root", "auth enable"])
    await run("root", command);
  expect(await run("bob", "check")).toContain("not checked: that needs the rights of root");
  const asRoot = await raftkv(argsOf("alice", "check"), { ...at, env: { ETCDCTL_USER: "root:pw" } });
  expect(asRoot.stdout).toContain("client alice");
});

needs("network namespaces", HAS_NAMESPACES).longTest(
  "a command calls the same cluster whether or not a local frontend runs",
  async () => {
    await using directory = await temporaryDirectory();
    const script = `
    ip link set lo up; mkdir own; export ETCDCTL_ENDPOINTS=http://127.0.0.1:2379
    "$0" etcd >/dev/null 2>&1 & member=$!
    until "$0" put k member >/dev/null 2>&1; do sleep 0.1; done
    "$0" get k; echo
    (cd own; exec "$0" --start 1 >../announcement 2>&1) & frontend=$!
    until grep -qs "Ctrl-C stops" announcement; do sleep 0.1; done
    until "$0" put k frontend --address 127.0.0.1:8001 >/dev/null 2>&1; do sleep 0.1; done
    "$0" get k; echo
    RAFTKV_ADDRESS=127.0.0.1:8001 "$0" get k; echo
    kill $frontend; wait $frontend
    (cd own; "$0" get k)
    kill $member; wait`;
    const { stdout, stderr } = await raftkv([EXECUTABLE], {
      program: ["timeout", "240", ...UNSHARE, "sh", "-c", script],
      cwd: directory.path,
    });
    expect(stdout.split(/\n+/)).toEqual(["member", "member", "frontend", ""]);
    // The commands that the frontend suggests must not go to ETCDCTL_ENDPOINTS.
    expect(await Bun.file(`${directory.path}/announcement`).text()).toContain("--address 127.0.0.1:8001");
    expect(stderr).toMatch(/^using .*\nusing .*\n.*127.0.0.1:2379, but raft_state .*127.0.0.1:8001.*\n$/);
  },
);

longTest("ETCDCTL_USER without a password or a terminal asks for ETCDCTL_PASSWORD", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  await members.start(0);
  for (const command of ["user add root --new-password-file -", "user grant root root", "auth enable"])
    await raftkv([...command.split(" "), "--endpoints", members.clientUrl(0)], { stdin: "pw" });
  await using child = Bun.spawn([EXECUTABLE, "get", "k", "--endpoints", members.clientUrl(0)], {
    env: { ETCDCTL_USER: "root" },
    // A new session has no terminal.
    detached: true,
    stderr: "pipe",
  });
  expect(await child.stderr.text()).toContain("give it with ETCDCTL_PASSWORD");
});

longTest("the events tell that a member has forced a new cluster", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  const first = await members.start(0);
  await first.stop("SIGTERM");
  await members.start(0, { flags: ["--force-new-cluster"] });
  const { stdout } = await raftkv(["events", "--endpoints", members.clientUrl(0)]);
  expect(stdout).toContain("forced a new cluster");
});

for (const extra of [[], ["--auto-join"]]) {
  longTest(`the events tell of a restore once, with the flags [${extra.join()}]`, async () => {
    await using members = await Deployment.create({ style: "etcd" });
    const run = async (n: number, ...args: string[]): Promise<string> =>
      (await members.run(...args, "--address", members.clientAddress(n))).stdout;
    await members.start(0);
    await run(0, "put", "key", "value");
    await run(0, "snapshot", "save", "backup");
    expect(await run(0, "events")).not.toContain("restored");
    for (let starts = 0; starts < 2; starts++) {
      const member = await members.start(1, { flags: ["--restore=backup", ...extra] });
      const { header } = await members.call(1, "kv/range", { key: btoa("key") });
      expect((await run(1, "events")).match(/restored a backup.*/g)).toEqual([
        `restored a backup, and began at revision ${header.revision}`,
      ]);
      await member.stop("SIGTERM");
    }
  });
}
