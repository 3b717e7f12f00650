/** The Python program of docs/clients.md, with the grpcio of tests/python/requirements.txt. */
import { expect } from "bun:test";
import { join } from "node:path";
import { $ } from "bun";
import { PYTHON } from "../../conformance/cases.ts";
import { Deployment } from "../../harness/deployment.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { blocksIn, readPage, ROOT, withPortsOf } from "./pages.ts";

const LOCK = "locks/greeting";

async function clusterWithProgram(): Promise<Deployment> {
  const cluster = await Deployment.create({ settings: PATIENT, tls: true });
  await cluster.startFrontend();
  await cluster.startRaft(3);
  const [program = ""] = blocksIn(readPage("docs/clients.md"), "python");
  await Bun.write(join(cluster.directory, "main.py"), withPortsOf(cluster, program));
  const protos = join(ROOT, "proto/etcd");
  await $`${PYTHON} -m grpc_tools.protoc -I ${protos} --python_out=. --grpc_python_out=. ${protos}/*.proto`.cwd(
    cluster.directory,
  );
  return cluster;
}

function python(cluster: Deployment, name: string, ...lines: readonly string[]): LoggedProcess {
  return cluster.spawn(name, [PYTHON, "-u", "-c", ["from main import *", ...lines].join("\n")]);
}

function untilPrinted(program: LoggedProcess, text: string): Promise<unknown> {
  return waitFor(`the program prints ${text}`, () => program.output().includes(text));
}

longTest("the Python program and raftkv lock exclude each other", async () => {
  await using cluster = await clusterWithProgram();
  const run = (...args: readonly string[]) => cluster.run(...args, "--tls", "alice");
  const flags = [LOCK, "--tls", "alice"];
  const tryLock = async () => (await cluster.run("lock", ...flags, "--wait", "0", "--", "true")).code;
  const create = (file: string) => Bun.write(join(cluster.directory, file), "");

  const script = "echo held; until [ -e go ]; do sleep 0.1; done";
  await untilPrinted(cluster.spawn("lock", [EXECUTABLE, "lock", ...flags, "--", "sh", "-c", script]), "held");
  const main = cluster.spawn("main", [PYTHON, "main.py"]);
  await waitFor("the program is in the queue", async () => {
    const { stdout } = await run("list", `${LOCK}/`);
    return stdout.split(`${LOCK}/`).length === 3;
  });
  expect((await run("get", "greeting")).code).toBe(1);
  await create("go");
  await untilPrinted(main, "watch: hello\nget: hello");

  const holder = python(
    cluster,
    "holder",
    `with lock(b"${LOCK}", ttl=6):`,
    "    time.sleep(7)",
    "    print('outlived its ttl')",
    "    while not pathlib.Path('release').exists(): time.sleep(0.1)",
    "print('released')",
  );
  await untilPrinted(holder, "outlived its ttl");
  expect(await tryLock()).toBe(1);
  await create("release");
  await untilPrinted(holder, "released");
  expect(await tryLock()).toBe(0);
});

longTest(
  "the Python program's watch leaves a dead or silent member, and delivers each change once",
  async () => {
    await using cluster = await clusterWithProgram();
    const put = async (value: string): Promise<void> => {
      const { code } = await cluster.run("put", "k", value, "--tls", "alice", "--timeout", "30");
      expect(code).toBe(0);
    };
    const watcher = python(cluster, "watcher", "for event in watch(b'k', 1): print(event.kv.value.decode())");
    await put("first");
    await untilPrinted(watcher, "first");
    await cluster.kill([0]);
    await put("second");
    await untilPrinted(watcher, "second");
    await cluster.startServer(0);
    cluster.pause(1);
    await put("third");
    await untilPrinted(watcher, "third");
    cluster.resume(1);
    expect(watcher.output().match(/^(?:first|second|third)$/gm)).toEqual(["first", "second", "third"]);
  },
);
