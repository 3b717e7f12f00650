/** RaftKV with the command line of etcd. tests/conformance/drop-in.ts has longer cases, which etcd passes, too. */
import { expect, test } from "bun:test";
import { rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { snapshotBytes } from "../../engine/storage/sample-snapshot.ts";
import { Deployment } from "../../harness/deployment.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needsProgram } from "../../needs.ts";
import { longTest } from "../../long-test.ts";

const [KEY, VALUE] = [btoa("key"), btoa("value")];
const EXISTING = "--initial-cluster-state=existing";

/** Returns the lines of the JSON gateway's response. */
async function post(url: string, path: string, request: object = {}) {
  const response = await fetch(`${url}/v3/${path}`, { method: "POST", body: JSON.stringify(request) });
  return (await response.text())
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
}

test("a member keeps its data over a restart, and its snapshot bootstraps another cluster", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  const first = await members.start(0);
  expect(await Bun.file(`/proc/${first.pid}/cmdline`).text()).toContain("/etcd\0--name\0m0\0");
  await post(members.clientUrl(0), "kv/put", { key: KEY, value: VALUE });
  first.signal("SIGTERM");
  expect((await first.ended).code).toBe(0);

  await members.start(0);
  const chunks = await post(members.clientUrl(0), "maintenance/snapshot");
  await Bun.write(
    join(members.directory, "backup"),
    Buffer.concat(chunks.map(({ result }) => Buffer.from(result.blob, "base64"))),
  );
  const restore = ["--restore=backup", "--bump-revision=5000000000", "--mark-compacted"];
  const restored = await members.start(1, { flags: restore });
  const url = members.clientUrl(1);
  expect(await post(url, "kv/range", { key: KEY })).toMatchObject([
    { header: { revision: "5000000002" }, kvs: [{ value: VALUE, mod_revision: "2" }] },
  ]);

  // B1: ids that follow from the log would be the same in both clusters, or close to each other.
  const grants = await Promise.all(
    [0, 1].map((n) => post(members.clientUrl(n), "lease/grant", { TTL: 600 })),
  );
  const [old, fresh] = grants.map(([{ ID }]) => ID);
  expect(Math.abs(old - fresh)).toBeGreaterThan(1000);
  expect(await post(url, "lease/timetolive", { ID: old })).toMatchObject([{ TTL: "-1" }]);
  const [lock] = await post(url, "lock/lock", { name: btoa("job") });
  expect(atob(lock.key)).toMatch(/^job\/[0-9a-f]{4,16}$/);

  // B4: the same flags neither restore nor bump again.
  await restored.stop("SIGTERM");
  const again = await members.start(1, { flags: restore });
  expect(await post(url, "kv/range", { key: KEY })).toMatchObject([{ header: { revision: "5000000003" } }]);
  again.signal("SIGTERM");
  expect((await again.ended).output).toMatch(/nothing was restored: .* already has data/);
});

longTest(
  "a member is wiped by moving member/ away, and has its data again when that is put back",
  async () => {
    await using members = await Deployment.create({ style: "etcd" });
    const [url, member] = [members.clientUrl(0), join(members.directory, "m0.etcd/member")];
    const run = async (path: string) => {
      const running = await members.start(0, { flags: ["--wal-dir=fast"] });
      const [answer] = await post(url, path, { key: KEY });
      running.signal("SIGTERM");
      return { count: answer.count, output: (await running.ended).output };
    };
    await Bun.write(join(members.directory, "fast/0000000000000000-0000000000000000.wal"), "");
    expect((await run("kv/put")).output).toMatch(/nothing is written to --wal-dir.*log in .* is not read/s);
    expect(await Bun.file(`${member}/snap/db`).text()).toContain("no backup");
    await rename(member, `${member}.old`);
    expect(await run("kv/range")).toEqual({
      count: undefined,
      output: expect.stringContaining("is set aside"),
    });
    await rm(member, { recursive: true });
    await rename(`${member}.old`, member);
    expect(await run("kv/range")).toEqual({ count: "1", output: expect.stringContaining("was put back") });
  },
);

test("B2: members with different bumps form no cluster", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  await Bun.write(join(members.directory, "backup"), await snapshotBytes());
  const launched = [0, 1].map((n) =>
    members.launch(n, {
      peers: [0, 1],
      flags: ["--restore=backup", `--bump-revision=${n + 1}`, "--mark-compacted"],
    }),
  );
  expect(await Promise.race(launched.map(({ ended }) => ended))).toEqual({
    code: 1,
    output: expect.stringMatching(/other flags: .*--bump-revision/),
  });
});

longTest("P9: an added member joins once, and not again after it has lost its files", async () => {
  await using members = await Deployment.create({ style: "etcd" });
  const url = members.clientUrl(0);
  await members.start(0);
  const [first] = await post(url, "cluster/member/add", { peerURLs: [members.peerUrl(1)], isLearner: true });
  const learner = await members.start(1, { peers: [0, 1], flags: [EXISTING] });
  await learner.stop("SIGKILL");
  await rm(members.dataDirectory(1), { recursive: true });
  expect(await members.launch(1, { peers: [0, 1], flags: [EXISTING] }).ended).toEqual({
    code: 1,
    output: expect.stringContaining("has run before, but has no files"),
  });

  await post(url, "cluster/member/remove", { ID: first.member.ID });
  const [added] = await post(url, "cluster/member/add", { peerURLs: [members.peerUrl(1)] });
  const voter = await members.start(1, { peers: [0, 1], flags: [EXISTING] });
  const [list] = await post(url, "cluster/member/list");
  expect(list.members[1]).toEqual({
    ID: added.member.ID,
    name: "m1",
    peerURLs: [members.peerUrl(1)],
    clientURLs: [members.clientUrl(1)],
  });
  expect((await post(members.clientUrl(1), "maintenance/status"))[0]).not.toHaveProperty("isLearner");
  // On a slow disk, the member is ready before its promotion is committed. Until then, other changes are refused.
  await waitFor("the member is removed", async () => {
    await post(url, "cluster/member/remove", { ID: added.member.ID });
    return (await post(url, "cluster/member/list"))[0].members.length === 1;
  });
  expect(await voter.ended).toEqual({
    code: 0,
    output: expect.stringMatching(/has been removed.*empty its whole data directory/),
  });
});

test.each([
  [["--listen-client-urls=http://192.0.2.1:1"], "ETCD_INSECURE"],
  [["--listen-client-urls=https://192.0.2.1:1", "--auto-tls"], "ETCD_INSECURE"],
  [["--listen-peer-urls=http://192.0.2.1:1"], "ETCD_INSECURE"],
  [["--data-dir=."], "has files of etcd"],
])("a member refuses to start with %j", async (flags, text) => {
  await using members = await Deployment.create({ style: "etcd" });
  await Bun.write(join(members.directory, "member/wal/0.wal"), "");
  expect(await members.launch(0, { flags }).ended).toEqual({
    code: 1,
    output: expect.stringContaining(text),
  });
});

needsProgram("openssl").longTest(
  "members recognise each other by certificates without an extended key usage",
  async () => {
    await using members = await Deployment.create({ style: "etcd", scheme: "https" });
    const request =
      "req -x509 -nodes -newkey rsa:2048 -keyout key -out cert -subj /CN=peer -addext subjectAltName=IP:127.0.0.1";
    Bun.spawnSync(["openssl", ...request.split(" ")], { cwd: members.directory });
    const flags = [
      "--auto-tls",
      "--peer-cert-file=cert",
      "--peer-key-file=key",
      "--peer-trusted-ca-file=cert",
    ];
    await members.bootstrap([0, 1], { flags });
  },
);
