import { expect, setDefaultTimeout, test } from "bun:test";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { engines } from "../../package.json";
import { COMMAND_GROUPS } from "../../src/cli/command-line.ts";
import { failureLine, runCommand } from "./command-answer.ts";
import { raftkv } from "./raftkv-process.ts";
import { Deployment } from "../harness/deployment.ts";
import { CONNECTION_OPTIONS } from "../../src/cli/shared/connection/connection-options.ts";

setDefaultTimeout(300_000);

/** Wrong command lines, and what the one line about each must contain. */
const WRONG: readonly (readonly [args: string, error: string])[] = [
  ["--frobnicate", 'unknown option --frobnicate: "raftkv --mode frontend --help" lists the options'],
  ["frobnicate", 'unknown command "frobnicate"'],
  ["pu k v", 'unknown command "pu": "raftkv --help" lists the commands'],
  ["toString", 'unknown command "toString"'],
  ["--start 3 status", 'unexpected argument "status": raftkv COMMAND [OPTIONS]'],
  ["--json --address h:1 --timeout=5s get", "KEY is missing: raftkv get KEY"],
  ["--timeout x member list", "--timeout must be"],
  ["stauts", 'Did you mean "status"?'],
  ["start", 'Did you mean "--start 3"?'],
  ["stop", 'Did you mean "stop-server"?'],
  ["kill 1", 'Did you mean "stop-server"?'],
  ["serve", 'Did you mean "--start 3"?'],
  ["server --id 0", 'Did you mean "--mode server"?'],
  ["frontend", 'Did you mean "--mode frontend"?'],
  ["gte k", 'Did you mean "get"?'],
  ["delte k", 'Did you mean "delete"?'],
  ["del", "KEY is missing: raftkv delete KEY"],
  ["rm", "KEY is missing: raftkv delete KEY"],
  ["set k", "VALUE is missing: raftkv put KEY VALUE"],
  ["ls a b", 'unexpected argument "b": raftkv list [PREFIX]'],
  ["member rm", "ID is missing: raftkv member remove ID"],
  ["user ls x", 'unexpected argument "x": raftkv user list'],
  ["member update 1", "--peer-urls is missing"],
  ["compact soon", "POINT must be"],
  ["memebr list", 'Did you mean "member"?'],
  ["member lsit", 'Did you mean "member list"?'],
  ["get k --adress h:1", 'Did you mean "--address"?'],
  ["get k --endpoint=h:1", 'Did you mean "--endpoints"?'],
  ["--strat=3", 'Did you mean "--start"?'],
  ["etcd --data-dri=x", 'Did you mean "--data-dir"?'],
  ["get k --address h:1,https://h:2", "--address has an https:// URL: give the certificates with --tls"],
  ["--servers https://h:1", "--servers has an https:// URL"],
  ["--mode server --id 0 --join https://h:1", "--join has an https:// URL"],
  ["get k --address http://h:1/path", "--address must be a reachable host:port"],
  ["list a b", 'unexpected argument "b": raftkv list [PREFIX]'],
  ["list a --prefix b", "PREFIX and --prefix exclude each other"],
  ["--mode foo", '--mode must be one of frontend, server, not "foo"'],
  ["--config --json", "--config needs a value"],
  ["--id 1", "unknown option --id"],
  ["--start 0", "--start must be an integer from 1 to 15"],
  ["--start three", "--start must be an integer from 1 to 15"],
  ["--servers 127.0.0.1:9001 --start 3", "--start and --servers exclude each other"],
  ["--servers 127.0.0.1", "--servers must be addresses of servers"],
  ["--servers 0=127.0.0.1:9001,0=127.0.0.1:9002", "--servers must be addresses of servers"],
  ["--mode server", "--id is missing"],
  ["--mode server --id 1.5", "--id must be an integer from 0 to 65534"],
  ["--mode server --id 0 --start 3", "unknown option --start"],
  [
    "--mode server --id 0 --bootstrap",
    "--bootstrap and --rejoin need --peers: list all servers, such as 0,1,2",
  ],
  ["--mode server --id 3 --bootstrap --peers 0,1", "--peers does not contain server 3"],
  ["--mode server --id 0 --bootstrap --rejoin", "--bootstrap, --rejoin and --join exclude each other"],
  ["--mode server --id 0 --join h:1 --rejoin", "--bootstrap, --rejoin and --join exclude each other"],
  ["--mode server --id 0 --rejoin --peers 0,1,2", "--rejoin needs --cluster-id"],
  ["--mode server --id 0 --bootstrap --peers 0=h:1 --cluster-id c", "--cluster-id is for --rejoin"],
  ["--mode server --id 0 --peers 0=h:1,0=h:2", "--peers must be distinct servers"],
  ["--mode server --id 0 --cluster-id a/b", "--cluster-id must be 1 to 64 letters"],
  ["--mode server --id 0 --listen 9001", "--listen must be host:port"],
  ["--mode server --id 0 --join h", "--join must be addresses of servers"],
  ["--mode server --id 0 --via 1", "--via must be distinct servers"],
  ["--mode server --id 65000", "server 65000 would have port 74001"],
  ["--mode server --id 0 --bootstrap 3", 'unexpected argument "3"'],
  ["--mode server --id 0 --join h:1 --advertise h:2", "unknown option --advertise"],
  ["transfer --to 1", 'Did you mean "transfer-leadership"?'],
  ["export file --force", "unknown option --force"],
  ["snapshot restore file --dir d", "unknown option --dir"],
  ["bench --workload get", "unknown option --workload"],
  ["bench --count 5", "unknown option --count"],
  ["simulate --swarm {}", "unknown option --swarm"],
  ["put", "KEY is missing: raftkv put KEY VALUE"],
  ["put k", "VALUE is missing: raftkv put KEY VALUE"],
  ["put k v w", 'unexpected argument "w": raftkv put KEY VALUE'],
  ["put k v --adress h:1", 'unknown option --adress: "raftkv put --help" lists the options'],
  ["put k -5", 'unknown option -5: write "--" before'],
  [
    "get k --timeout abc",
    '--timeout must be a number of seconds up to 3600, or a time such as 500ms, 5s or 2m, not "abc"',
  ],
  ["get k --timeout 1e9", "--timeout must be a number of seconds"],
  ["get k --timeout", "--timeout needs a value"],
  ["get k --address localhost", "--address must be a reachable host:port"],
  ["get k --address localhost:0", "--address must be a reachable host:port"],
  ["get k --consistency weak", '--consistency must be one of linearizable, local, not "weak"'],
  ["put k v --ttl 1.5", '--ttl must be a time in whole seconds, such as 30s, 5m, 12h or 7d, not "1.5"'],
  ["put k v --ttl 0s", "--ttl must be a time"],
  ["put k v --if-revision 1.5", "--if-revision must be an integer from 0"],
  ["history k --limit 0", "--limit must be an integer from 1"],
  ["lock name --wait soon -- true", "--wait must be 0, or a time"],
  ["watch k --from 0", "--from must be an integer from 1"],
  ["lock name", "COMMAND is missing: raftkv lock NAME -- COMMAND"],
  ["lock -- true", "NAME is missing: raftkv lock NAME -- COMMAND"],
  ["export", "FILE is missing: raftkv export FILE"],
  ["member", "there are member list, member add, member promote, member update, member remove"],
  ["member frob", 'unknown command "member frob": there are member list'],
  ["member add x", "ID must be an integer from 0 to 65534"],
  ["member add 3 --at 0.0.0.0:9001", "--at must be a reachable host:port"],
  ["transfer-leadership --to 70000", "--to must be an integer"],
  ["new-cluster 0", "SERVERS must be an integer from 1 to 15"],
  ["user frob", 'unknown command "user frob": there are user list, user get, user add'],
  ["user add alice secret", 'unexpected argument "secret": raftkv user add NAME'],
  [
    "user add alice --without-password --new-password-file f",
    "--without-password and --new-password-file exclude each",
  ],
  ["role grant web own k", 'ACCESS must be one of read, write, readwrite, not "own"'],
  ["role grant web read a --prefix --range-end b", "--prefix and --range-end exclude each other"],
  ["get k --password-file f", "--password-file needs --user"],
  ["bench --reads 1.5", '--reads must be a number from 0 to 1, such as 0.9, not "1.5"'],
  ["bench --clients 0", "--clients must be an integer from 1 to 100000"],
  ["simulate --seeds 0", "--seeds must be an integer from 1 to"],
  ["simulate --trace", "--trace, --open, --settings and --minimise need --seed"],
  ["snapshot restore a", "DIRECTORY is missing"],
  ["snapshot restore a b --order c:restore", "--order needs --to"],
  ["snapshot restore a b --to 127.0.0.1:1", "--to excludes DIRECTORY"],
  ["snapshot restore a --to 127.0.0.1:1 --order c:empty", "--to needs --order ID:restore"],
  ["simulate --seed 1 --settings 3", "--settings must be a JSON object"],
  ['simulate --seed 1 --settings {"servers":0}', "--settings: servers: "],
  ['simulate --seed 1 --settings {"network":{"loss":2}}', "--settings: network.loss: "],
];

test.each(WRONG)("I2: `raftkv %s` is refused with exit code 2 and one line", async (args, error) => {
  const { exitCode, output } = await runCommand(args.split(" "));
  expect(output.stderr).toStartWith("raftkv: ");
  expect(output.stderr).toContain(error);
  expect(output.stderr).not.toContain("\n");
  expect([exitCode, output.stdout]).toEqual([2, null]);
});

test("a word that is like no command gets no suggestion", async () => {
  expect(await failureLine(["frobnicate"])).toEndWith("lists the commands");
});

test("I1: an argument that is not UTF-8 is refused, because it would be altered", async () => {
  expect(await failureLine(["get", "k\uFFFD"])).toContain("KEY must be UTF-8 text");
  expect(await failureLine(["put", "k", "\uFFFD"])).toContain("VALUE must be UTF-8 text");
});

test("an error is printed on stderr, or with --json as one document on stdout", async () => {
  const plain = await raftkv(["get"]);
  expect(plain).toEqual({ exitCode: 2, stdout: "", stderr: "raftkv: KEY is missing: raftkv get KEY\n" });
  const json = await raftkv(["get", "--json"]);
  expect(json).toEqual({
    exitCode: 2,
    stdout: '{"error":{"code":"usage","message":"KEY is missing: raftkv get KEY"}}\n',
    stderr: "",
  });
});

test("raftkv --help fits a terminal of 80 by 24 with the next prompt, and names every command", async () => {
  const help = String((await runCommand(["--help"])).output.stdout);
  const lines = help.split("\n");
  expect(lines.length).toBeLessThan(24);
  expect(lines.filter((line) => line.length > 80)).toEqual([]);
  const words = help.split(/[\s,]+/);
  for (const { name } of Object.values(COMMAND_GROUPS).flat())
    expect(words).toContain(name.replace(/ .*/, ""));
});

test.each(["--mode frontend", "--start 3"])(
  "raftkv %s --help explains the options of the frontend",
  async (args) => {
    expect((await runCommand([...args.split(" "), "--help"])).output.stdout).toContain("--state-dir");
  },
);

test("raftkv help commands lists every command, and each explains its options", async () => {
  const { stdout, exitCode } = await raftkv(["help", "commands"]);
  expect(exitCode).toBe(0);
  expect(stdout).not.toContain("simulate-worker");
  const names = Array.from(
    stdout.matchAll(/^ {2}([a-z][a-z-]*(?: [a-z]+)?) {2,}\S/gm),
    ([, name]) => name ?? "",
  );
  expect(names).toContain("put");
  expect(names).toContain("member add");
  expect(names.length).toBeGreaterThan(15);
  for (const name of names) {
    const { output } = await runCommand([...name.split(" "), "--help"]);
    expect(output.stdout).toStartWith(`Usage: raftkv ${name} `);
    if (name !== "etcd") expect(output.stdout).toContain("--json");
  }
  const server = await runCommand(["--mode", "server", "--help"]);
  expect(server.output.stdout).toContain("--bootstrap");
});

test("`raftkv member --help` lists the commands that begin with member", async () => {
  const { exitCode, output } = await runCommand(["member", "--help"]);
  expect(exitCode).toBe(0);
  expect(output.stdout).toContain("  member add      Add a server on another machine to the cluster\n");
  expect(output.stdout).not.toContain("snapshot save");
  expect(await runCommand(["help", "member"])).toEqual({ exitCode, kind: "done", output });
});

test("the connection options are described once", async () => {
  const help = String((await runCommand(["put", "--help"])).output.stdout);
  expect(help).toContain("raftkv help connection");
  expect(help).not.toContain("--cacert");
  expect((await runCommand(["help", "connection"])).output.stdout).toContain("--cacert FILE");
});

test("every command but etcd accepts the connection options", async () => {
  const flags = [...CONNECTION_OPTIONS].flatMap(([name, { hasValue }]) => (hasValue ? [name, "1"] : [name]));
  for (const { name } of Object.values(COMMAND_GROUPS).flat()) {
    if (name === "etcd") continue;
    // The first unknown option is reported, before anything is done.
    expect(await failureLine([...name.split(" "), ...flags, "--last"])).toStartWith("unknown option --last");
  }
  expect(await runCommand(["--tls", "none", "version", "--user", "ann"])).toEqual(
    await runCommand(["version"]),
  );
});

test("help lines fit on a terminal of 100 characters", async () => {
  for (const args of [
    ["commands"],
    ["--mode", "frontend"],
    ["put"],
    ["member"],
    ["connection"],
    ["bench"],
    ["--mode", "server"],
  ]) {
    const { output } = await runCommand([...args, "--help"]);
    expect(
      String(output.stdout)
        .split("\n")
        .filter((line) => line.length > 100),
    ).toEqual([]);
  }
});

test("`raftkv help put` is `raftkv put --help`, and --version is a command, too", async () => {
  expect(await runCommand(["help"])).toEqual(await runCommand(["--help"]));
  expect(await runCommand(["help", "put"])).toEqual(await runCommand(["put", "--help"]));
  expect((await runCommand(["--version"])).output).toEqual({
    stdout: `raftkv dev (file format 9, cluster version 6, compiler jit, Bun ${engines.bun})`,
    stderr: null,
    json: {
      version: "dev",
      commit: null,
      fileFormat: 9,
      clusterVersion: 6,
      compiler: "jit",
      bun: engines.bun,
    },
  });
});

test("a bad or missing config.ini is an error of one line with exit code 1", async () => {
  await using deployment = await Deployment.create();
  const { directory } = deployment;
  await Bun.write(join(directory, "bad.ini"), "[Global]\nbase_address = nowhere");
  const bad = await raftkv(["--config", "bad.ini"], { cwd: directory });
  expect([bad.exitCode, bad.stdout]).toEqual([1, ""]);
  expect(bad.stderr).toMatch(/^raftkv: bad\.ini: \[Global\] base_address = "nowhere": expected [^\n]*\n$/);
  await rm(join(directory, "config.ini"));
  const missing = await raftkv(["--config", "config.ini"], { cwd: directory });
  expect(missing).toEqual({
    exitCode: 1,
    stdout: "",
    stderr: "raftkv: config.ini: there is no such file\n",
  });
});
