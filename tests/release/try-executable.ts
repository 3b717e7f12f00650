/** Uses an installed raftkv as a new user would. Each function rejects if it does not work. */
import { $ } from "bun";
import { equal, match, ok } from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { join } from "node:path";
import { memberBunTuning } from "../../src/base/config/runtime-settings.ts";
import { shellEscape } from "../../src/health/command-text.ts";
import { freePorts } from "../harness/free-ports.ts";
import { waitFor, withPauses } from "../harness/waiting.ts";

const NATIVE = join(import.meta.dir, "../../dist/raftkv");

/** Starts three servers, writes a key, restarts a server and reads the key. Then runs a command under a lock, fetches the pages, and simulates a cluster. */
export async function tryCluster(executable: string, directory: string): Promise<void> {
  const port = await freePorts(4);
  await Bun.write(
    `${directory}/config.ini`,
    `[FrontEnd]\nport = ${port}\n[Servers]\nbase_port = ${port + 1}\n`,
  );
  const address = `127.0.0.1:${port}`;
  const raftkv = (...args: string[]) => $`${executable} ${args} --address ${address}`.cwd(directory).quiet();
  await using frontend = Bun.spawn([executable, "--start", "3"], {
    cwd: directory,
    env: process.env,
    stderr: "ignore",
  });
  await waitFor("a put succeeds", () => raftkv("put", "key", "value").text());
  const { members } = await raftkv("status", "--json").json();
  process.kill(members[0].server.pid, "SIGKILL");
  await waitFor("the server starts again", () => raftkv("start-server", "0").text());
  equal(await raftkv("get", "key").text(), "value");
  await tryLock(executable, address, directory);
  for (const path of ["/", "/playground", "/metrics"])
    equal((await fetch(`http://${address}${path}`)).status, 200);
  frontend.kill();
  equal(await frontend.exited, 0);
  const banner = await frontend.stdout.text();
  ok(banner.includes(`\n  ${shellEscape(executable)} put greeting hello`), banner);
  await $`${executable} simulate --seed 1`.quiet();
}

/** Starting a child depends on the platform and on the compiler. The child must get a descriptor, and on Linux its limit. */
async function tryLock(executable: string, address: string, directory: string): Promise<void> {
  const caller = 'ulimit -Sn 200; exec "$@" 7>&1';
  const job = 'echo "$RAFTKV_LOCK_KEY $(ulimit -Sn)" >&7; exit 9';
  const lock = [executable, "lock", "job", "--address", address, "--", "sh", "-c", job];
  const { exitCode, stdout, stderr } = await $`sh -c ${caller} sh ${lock}`.cwd(directory).nothrow().quiet();
  equal(exitCode, 9, stderr.toString());
  match(stdout.toString(), process.platform === "linux" ? /^job\/\w+ 200\n$/ : /^job\/\w+ \d+\n$/);
}

/** Creates a CA and a certificate. Their library needs a polyfill that changes a built-in object, which a compiler may forbid. */
export async function tryCertificates(executable: string, directory: string): Promise<void> {
  await $`${executable} cert server 127.0.0.1`.cwd(directory).quiet();
  const read = async (name: string) =>
    new X509Certificate(await Bun.file(`${directory}/server/${name}`).text());
  const certificate = await read("tls.crt");
  ok(certificate.verify((await read("ca.crt")).publicKey));
  equal(certificate.checkIP("127.0.0.1"), "127.0.0.1");
}

/** Runs one member with `command`, writes a key, kills the member, and reads the key from the next one. */
export async function tryEmulated(command: readonly string[], directory: string): Promise<void> {
  const port = await freePorts(2);
  const urls = [
    `--listen-client-urls=http://127.0.0.1:${port}`,
    `--listen-peer-urls=http://127.0.0.1:${port + 1}`,
  ];
  const client = (...args: string[]) =>
    $`${NATIVE} ${args} --address 127.0.0.1:${port}`.cwd(directory).text();
  // An emulated program cannot execute itself, which a server does if it lacks these variables.
  const start = () =>
    Bun.spawn([...command, "etcd", ...urls], {
      cwd: directory,
      env: memberBunTuning(),
      stderr: "ignore",
    });
  const poll = withPauses(500);
  await using first = start();
  await poll("a put succeeds", () => client("put", "key", "value"));
  first.kill("SIGKILL");
  await first.exited;
  await using second = start();
  equal(await poll("a get succeeds", () => client("get", "key")), "value");
  second.kill();
  equal(await second.exited, 0);
}
