import { afterEach, expect, test } from "bun:test";
import { parsePs, processName, ProcessTable } from "../../../src/frontend/supervisor/process-table.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";

const DIRECTORY = `/nowhere/raftkv-${process.pid}/raft_state`;
const table = new ProcessTable(DIRECTORY);

const children: Bun.Subprocess[] = [];

afterEach(async () => {
  for (const child of children.splice(0)) {
    child.kill("SIGKILL");
    await child.exited;
  }
});

/** Starts an idle process with that name and those arguments. */
function start(argv0: string, ...args: readonly string[]): Bun.Subprocess {
  const idle = "setInterval(() => {}, 1000)";
  const child = Bun.spawn([process.execPath, "-e", idle, ...args], {
    argv0,
    stdio: ["ignore", "ignore", "ignore"],
  });
  children.push(child);
  return child;
}

function serverArguments(id: number, directory = DIRECTORY): readonly string[] {
  return ["--mode", "server", "--id", String(id), "--state-dir", directory];
}

test("F5: a server of the state directory is found until its process is gone, even while it is paused", async () => {
  const child = start("raftserver3", ...serverArguments(2), "--bootstrap", "3");
  const expected = { pid: child.pid, id: 2 };
  expect(await waitFor("the server", async () => (await table.listRunningServers())[0])).toEqual(expected);
  child.kill("SIGSTOP");
  expect(await table.listRunningServers()).toEqual([expected]);
  expect(await table.hasFullyExited(expected)).toBe(false);
  child.kill("SIGKILL");
  await waitFor("its end", () => table.hasFullyExited(expected));
  expect(await table.listRunningServers()).toEqual([]);
});

test("F5: processes with a similar command line are not found and get no signal", async () => {
  const strangers = [
    start("raftserver1", ...serverArguments(0, "/elsewhere/raft_state")),
    start("raftserver1", ...serverArguments(1)),
    start("raftserver0", ...serverArguments(0)),
    start("bun", ...serverArguments(0)),
    start("raftserver1", "--mode", "frontend", "--id", "0", "--state-dir", DIRECTORY),
    start("raftserver1", ...serverArguments(0).slice(0, 4)),
  ];
  const proof = start("raftserver2", ...serverArguments(1));
  await waitFor("the server", async () => (await table.listRunningServers()).length > 0);
  expect(await table.listRunningServers()).toEqual([{ pid: proof.pid, id: 1 }]);
  for (const { pid } of strangers) {
    expect(await table.sendSignal({ pid, id: 0 }, "SIGKILL")).toBe(false);
    // While it starts, a process has no command line.
    await waitFor("its command line", () => table.hasFullyExited({ pid, id: 0 }));
  }
  expect(strangers.filter(({ exitCode, signalCode }) => (exitCode ?? signalCode) !== null)).toEqual([]);
});

test("F5: another process with a reused pid gets no signal", async () => {
  const child = start("raftserver1", ...serverArguments(0));
  await waitFor("the server", async () => (await table.listRunningServers()).length > 0);
  expect(await table.sendSignal({ pid: child.pid, id: 4 }, "SIGKILL")).toBe(false);
  expect(await table.sendSignal({ pid: child.pid, id: 0 }, "SIGKILL")).toBe(true);
  await child.exited;
  expect(await table.sendSignal({ pid: child.pid, id: 0 }, "SIGKILL")).toBe(false);
});

test("F3: a zombie does not count as running", () => {
  const output = [
    "    7 Z    raftserver1 --mode server --id 0 --state-dir /d",
    " 1234 Ss   raftserver2 --mode server --id 1 --state-dir /a b/c",
    "nonsense",
    "",
  ].join("\n");
  const command = "raftserver2 --mode server --id 1 --state-dir /a b/c ";
  expect(parsePs(output)).toEqual([{ pid: 1234, commandLine: command }]);
});

test("the process of server i is called raftserver<i + 1>", () => {
  expect([0, 4].map(processName)).toEqual(["raftserver1", "raftserver5"]);
});

needs("root", process.getuid?.() === 0).test(
  "F5: a process of another user is no server, whatever its command line",
  async () => {
    const options = { argv0: "raftserver1", uid: 65_534, cwd: "/", stdin: "pipe" } as const;
    const impostor = Bun.spawn(["/bin/sh", "-c", "echo; read line", ...serverArguments(0)], options);
    children.push(impostor);
    await impostor.stdout.getReader().read();
    expect(await table.listRunningServers()).toEqual([]);
  },
);

test.each([
  ["frontend.lock", true],
  ["cluster.json", true],
  ["server_0.json", false],
])("F5: a server whose directory has only %s belongs to another frontend: %p", async (name, isForeign) => {
  await using directory = await temporaryDirectory();
  await Bun.write(`${directory.path}/${name}`, "");
  start("raftserver1", ...serverArguments(0, directory.path));
  const itsTable = new ProcessTable(directory.path);
  const server = await waitFor("the server", async () => (await itsTable.listRunningServers())[0]);
  expect(await table.belongsToOtherFrontend(server)).toBe(isForeign);
  expect(await itsTable.belongsToOtherFrontend(server)).toBe(false);
});
