/** Commands hit what the user meant, or refuse. */
import { $ } from "bun";
import { expect, test } from "bun:test";
import { connect, createServer } from "node:net";
import { pipeline } from "node:stream";
import { once } from "node:events";
import { Deployment } from "../harness/deployment.ts";
import { EXECUTABLE } from "../harness/programs.ts";
import { members } from "../health/fake-members.ts";
import { longTest } from "../long-test.ts";
import { failureLine, runCommand } from "./command-answer.ts";
import { fakeFrontend, freePort, type FakeFrontend } from "./fake-frontend.ts";
import { raftkv } from "./raftkv-process.ts";
import { temporaryDirectory } from "./temporary-directory.ts";

/** Serves a cluster whose servers 0, 1, … have these names, and records the ids in the calls that change a server. */
async function clusterNamed(...names: readonly string[]): Promise<FakeFrontend & { readonly ids: number[] }> {
  const ids: number[] = [];
  const record = async (id: number | undefined): Promise<object> => (ids.push(id ?? -1), {});
  const all = Array.from(members(...names.map(() => ({}))), (each) => ({
    ...each,
    name: names[each.id] ?? "",
  }));
  const frontend = await fakeFrontend({
    Status: async () => ({ clusterId: "c", members: all }),
    RemoveMember: ({ arg }) => record(arg),
    PromoteMember: ({ arg }) => record(arg),
    ReplaceServer: ({ arg }) => record(arg),
    StartServer: ({ arg }) => record(arg),
    StopServer: ({ id }) => record(id),
    TransferLeadership: ({ to }) => record(to),
  });
  return { ...frontend, ids };
}

const CHANGING_COMMANDS = [
  "member remove",
  "member promote",
  "replace",
  "start-server",
  "stop-server",
  "transfer-leadership --to",
];

test.each([...CHANGING_COMMANDS, "check --stop", "member update --peer-urls http://a:1"])(
  "`raftkv %s 2` is refused if 2 is the id of one member and the name of another",
  async (line) => {
    await using cluster = await clusterNamed("1", "2", "3");
    expect(await failureLine([...line.split(" "), "2", "--address", cluster.address])).toMatch(
      /^2 can mean server 1 \(2 at db1:1\) or server 2 \(3 at db2:1\)/,
    );
    expect(cluster.ids).toEqual([]);
  },
);

test.each(CHANGING_COMMANDS)("`raftkv %s` takes a number that fits one member", async (line) => {
  await using cluster = await clusterNamed("0", "01", "3");
  for (const given of ["0", "01", "3", "2"])
    await runCommand([...line.split(" "), given, "--address", cluster.address]);
  expect(cluster.ids).toEqual([0, 1, 2, 2]);
});

test("stop-server does not report success for a server that does not exist", async () => {
  await using cluster = await clusterNamed("a", "b");
  expect(await failureLine(["stop-server", "7", "--address", cluster.address])).toBe(
    "server 7 is not a member: use one of the servers 0, 1",
  );
});

test("check fails for two voters", async () => {
  await using cluster = await clusterNamed("a", "b");
  const { exitCode, output } = await runCommand(["check", "--address", cluster.address]);
  expect([exitCode, output.stdout]).toEqual([
    1,
    expect.stringContaining("two voters, and survives no failure"),
  ]);
});

test.each([
  [["role", "grant", "r", "readwrite", "", "--prefix"], "For all keys, give --all"],
  [["role", "grant", "r", "readwrite", "--prefix"], "KEY is missing"],
  [["role", "grant", "r", "readwrite", "k", "--all"], "--all excludes KEY"],
  [["watch", ""], "KEY is empty"],
  [["put", "k", "v", "--ttl", "1m", "--ttl", "1h"], "--ttl is given more than once"],
  [["member", "remove", ""], "ID must be"],
  [["compact", "", "--yes"], "POINT must be"],
  [["new-cluster", "1", "--erase", "--address", "127.0.0.1:1"], "more than once"],
])("%j is a usage error", async (args, error) => {
  await using cluster = await clusterNamed("a");
  const { exitCode, output } = await runCommand([...args, "--address", cluster.address]);
  expect([exitCode, output.stderr]).toEqual([2, expect.stringContaining(error)]);
});

test("a cluster is replaced only at a single address", async () => {
  expect(
    await failureLine(["new-cluster", "1", "--erase", "--address", "127.0.0.1:1,127.0.0.1:2"]),
  ).toContain("give one --address");
});

longTest(
  "destructive commands refuse the default address while ETCDCTL_ENDPOINTS names another",
  async () => {
    const erased: string[] = [];
    const erasable = (name: string): Promise<FakeFrontend> =>
      fakeFrontend({ EraseCluster: async () => (erased.push(name), {}) });
    await using local = await erasable("local");
    await using other = await erasable("other");
    await using directory = await temporaryDirectory();
    await Bun.write(`${directory.path}/config.ini`, `[FrontEnd]\nport = ${local.address.split(":")[1]}`);
    const run = (line: string, endpoints: string) =>
      raftkv(line.split(" "), { cwd: directory.path, env: { ETCDCTL_ENDPOINTS: endpoints } });
    const source = `127.0.0.1:${await freePort()}`;
    for (const line of [
      "new-cluster 1 --erase",
      "new-cluster 1 --set-aside --yes",
      "start 1",
      `follow run ${source} --reload`,
      `follow takeover ${source} --yes`,
    ]) {
      expect(await run(line, other.address)).toMatchObject({
        exitCode: 2,
        stderr: expect.stringContaining(
          `choose with --address ${other.address} or --address ${local.address}`,
        ),
      });
    }
    expect(erased).toEqual([]);
    await run(`new-cluster 1 --erase --endpoints ${other.address}`, other.address);
    await run(`new-cluster 1 --erase --address ${local.address}`, other.address);
    await run("new-cluster 1 --erase", local.address);
    expect(erased).toEqual(["other", "local", "local"]);
  },
);

longTest(
  "put refuses stdin that a failed program has left empty, and otherwise keeps its bytes",
  async () => {
    const values: (string | null)[] = [];
    await using frontend = await fakeFrontend(
      {},
      (puts) => void values.push(...puts.map(({ value }) => value)),
    );
    await using directory = await temporaryDirectory();
    const run = async (script: string): Promise<number> => {
      const define = `put() { "$0" put --address ${frontend.address} k "$@"; }`;
      return (await $`sh -c ${`${define}; ${script}`} ${EXECUTABLE}`.cwd(directory.path).quiet().nothrow())
        .exitCode;
    };
    expect([await run("false | put -"), await run("put - < /dev/null"), values]).toEqual([6, 6, []]);
    for (const script of [
      'put ""',
      ": > empty; put - < empty",
      "echo v | put -",
      String.raw`printf 'v\r\n\n' | put -`,
    ])
      expect(await run(script)).toBe(0);
    expect(values).toEqual(["", "", "v\n", "v\r\n\n"]);
  },
);

longTest.each([1, 2])(
  "with --timeout and %d addresses, a command waits for a member that starts",
  async (count) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const addresses = [cluster.clientAddress(0), `127.0.0.1:${await freePort()}`].slice(0, count).join();
    const put = ["put", "k", "v", "--address", addresses];
    for (const flags of [[], ["--timeout", "0.3"]])
      expect(await runCommand([...put, ...flags])).toMatchObject({ exitCode: 3 });
    // Like the proxy of Docker, this port accepts the first dial, and closes it.
    const proxy = createServer((socket) => socket.destroy());
    await once(proxy.listen(Number(cluster.clientAddress(0).split(":")[1]), "127.0.0.1"), "listening");
    const waiting = runCommand([...put, "--timeout", "120"]);
    await once(proxy, "connection");
    await once(proxy.close(), "close");
    await cluster.bootstrap([0]);
    expect(await waiting).toMatchObject({ exitCode: 0 });
  },
);

longTest("a command that has found a closed port also waits for the cluster and its leader", async () => {
  const [leaderless, led] = [members({ role: "candidate" }), members({})];
  const replies = [{ code: "UNAVAILABLE", error: "starting" } as const, { memberId: 0, members: leaderless }];
  await using frontend = await fakeFrontend({
    Status: async () => replies.shift() ?? { memberId: 0, members: led },
  });
  let dials = 0;
  const proxy = createServer((socket) => {
    if (dials++ === 0) return void socket.destroy();
    const upstream = connect(Number(frontend.address.split(":")[1]), "127.0.0.1");
    pipeline(socket, upstream, socket, () => {});
  });
  const port = await freePort();
  await once(proxy.listen(port, "127.0.0.1"), "listening");
  const { output } = await runCommand([
    "member",
    "list",
    "--address",
    `127.0.0.1:${port}`,
    "--timeout",
    "120",
  ]);
  proxy.close();
  expect(output.json).toMatchObject({ leaderId: 0 });
});

longTest("role grant --all gives a right to all keys, and role revoke --all takes it", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.bootstrap([0]);
  const run = async (line: string) =>
    (await runCommand([...line.split(" "), "--address", cluster.clientAddress(0)])).output.json;
  await run("role add r");
  await run("role grant r read --all");
  expect(await run("role get r")).toMatchObject({ permissions: [{ key: "\0", rangeEnd: "\0" }] });
  await run("role revoke r --all");
  expect(await run("role get r")).toMatchObject({ permissions: [] });
});

longTest("a server starts with a relative --state-dir, although it adds the absolute one", async () => {
  await using cluster = await Deployment.create();
  await cluster.start(0, { peers: [0], flags: ["--state-dir", "./relative/"] });
  expect(await Bun.file(`${cluster.directory}/relative/server_0.json`).exists()).toBe(true);
});
