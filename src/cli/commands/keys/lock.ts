import { describeError, RaftKvError } from "../../../base/errors.ts";
import { EtcdClient } from "../../../client/etcd-client.ts";
import { HeldLease } from "../../../client/held-lease.ts";
import { clientCommand } from "../../shared/client-command.ts";
import { argument, option } from "../../shared/command.ts";
import { LiveLine } from "../../shared/live-line.ts";
import { duration, utf8Text } from "../../shared/values.ts";

export const lockCommand = clientCommand({
  name: "lock",
  summary: "Run a command while holding a lock that only one process can have",
  details:
    "Waits until the lock is free, runs the command, and releases the lock. The exit code is that of the command, which " +
    "gets the signals SIGINT, SIGTERM and SIGHUP.\n\n" +
    "The command never runs without the lock: if the cluster cannot be reached for two thirds of --ttl, the command gets " +
    "SIGTERM, and at the end of that time SIGKILL. But if raftkv itself is killed with SIGKILL, the command goes on.",
  arguments: { name: argument(utf8Text, "The name of the lock") },
  rest: "COMMAND",
  options: {
    ttl: option("TIME", duration, "How long the lock stays taken if this machine fails", "30s"),
  },
  timeoutSeconds: 5,
  examples: ["lock backup -- ./backup.sh --full", "lock deploy --ttl 2m -- sh -c 'git pull && make install'"],
  run: async ({ name, rest, ttl, address, timeout, dialer }) => ({
    kind: "job",
    ownsExitCode: true,
    async run(signal) {
      using client = new EtcdClient(address, timeout, dialer);
      await using lease = await HeldLease.grant(client, ttl);
      await waitForLock(client, name, lease, signal);
      const exitCode = signal.aborted ? Number(signal.reason) : await runWith(lease, rest, signal);
      if (!lease.atRisk.aborted) {
        return { kind: "done", exitCode, output: { stdout: null, stderr: null, json: null } };
      }
      const what = `the lock ${JSON.stringify(name)} was lost: the cluster did not renew it in time`;
      throw new RaftKvError("unavailable", what);
    },
  }),
});

/** Resolves when the lease has the lock, when it is at risk, or when `signal` is aborted. Rejects with RaftKvError. */
async function waitForLock(
  client: EtcdClient,
  name: string,
  lease: HeldLease,
  signal: AbortSignal,
): Promise<void> {
  using line = new LiveLine();
  line.show(`waiting for the lock ${JSON.stringify(name)}`);
  const stop = AbortSignal.any([signal, lease.atRisk]);
  const stopped = new Promise<void>((resolve) => stop.addEventListener("abort", () => resolve()));
  const request = { name: Buffer.from(name), lease: lease.id };
  await Promise.race([client.call("Lock/Lock", request, Infinity), stopped]);
}

/** Runs the command, unless the lease is at risk. Resolves to its exit code. */
async function runWith(lease: HeldLease, words: readonly string[], signal: AbortSignal): Promise<number> {
  if (lease.atRisk.aborted) return 1;
  const child = spawn(words);
  const kill = (name: NodeJS.Signals | number): void => {
    try {
      process.kill(-child.pid, name);
    } catch {
      // It has just ended.
    }
  };
  const killAtOnce = (): void => kill("SIGKILL");
  signal.addEventListener("abort", () => kill(Number(signal.reason) - 128));
  lease.atRisk.addEventListener("abort", () => kill("SIGTERM"));
  lease.lost.addEventListener("abort", killAtOnce);
  // A second signal ends this process at once.
  process.on("exit", killAtOnce);
  // Ctrl-Z would stop this process, which renews the lease, but not the command.
  process.on("SIGTSTP", () => {});
  const exitCode = await child.exited;
  process.off("exit", killAtOnce);
  return exitCode;
}

function spawn(words: readonly string[]): Bun.Subprocess {
  try {
    // In a process group of its own, so that signals reach the processes that the command starts, too.
    return Bun.spawn([...words], { stdio: ["inherit", "inherit", "inherit"], detached: true });
  } catch (error) {
    throw new RaftKvError("io", describeError(error), { cause: error });
  }
}
