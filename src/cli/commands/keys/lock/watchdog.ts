/**
 * A process that kills the command of `raftkv lock` when raftkv cannot: because it was killed, or is suspended until
 * its lease ends. The watchdog has its own session, so that signals to the job do not reach it.
 */
import { RaftKvError } from "../../../../base/errors.ts";
import { selfCommand } from "../../../../base/process/self-command.ts";
import { defineCommand } from "../../../shared/command.ts";
import { setProcessName } from "../../../shared/process/process-name.ts";
import { silentResult } from "../../../shared/result.ts";
import { CommandProcesses } from "./command-processes.ts";

const COMMAND_NAME = "lock-watchdog";
const REPORT_INTERVAL_MS = 100;
const MAX_TIMER_MS = 2 ** 31 - 1;

/** What `raftkv lock` sends to its watchdog, as a line of JSON. */
interface LockReport {
  readonly markerVariable: string;
  /** The pids of the command and of its orphans. */
  readonly roots: readonly number[];
  /** How long the lock's lease is sure to last. */
  readonly remainingMs: number;
}

export const lockWatchdogCommand = defineCommand({
  name: COMMAND_NAME,
  summary: 'Kill the command of "raftkv lock" if that process ends or stalls',
  async run() {
    // Under this name, the watchdog survives "killall raftkv".
    setProcessName(COMMAND_NAME);
    // A service manager sends these to all processes, and the command may take long to stop.
    for (const name of ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2"])
      process.on(name, () => {});
    await Bun.write(Bun.stdout, "ready\n");
    let latest: LockReport | undefined;
    let timer: NodeJS.Timeout | undefined;
    for await (const line of console) {
      if (line === "") continue;
      const report: LockReport = JSON.parse(line);
      latest = report;
      clearTimeout(timer);
      timer = setTimeout(() => killCommand(report), Math.min(report.remainingMs, MAX_TIMER_MS));
    }
    if (latest !== undefined) killCommand(latest);
    return silentResult(0);
  },
});

function killCommand({ markerVariable, roots }: LockReport): void {
  new CommandProcesses(markerVariable, () => roots).kill();
}

/** Starts a watchdog. Disposal ends the watchdog, and leaves the command's processes alone. */
export class Watchdog implements Disposable {
  readonly #process = Bun.spawn([...selfCommand(), COMMAND_NAME], {
    stdio: ["pipe", "pipe", "ignore"],
    detached: true,
  });
  #timer: NodeJS.Timeout | undefined;

  /** Resolves when the watchdog reads reports. Rejects with RaftKvError if it has exited. */
  async untilReady(): Promise<void> {
    const { done } = await this.#process.stdout.getReader().read();
    if (done)
      throw new RaftKvError(
        "io",
        `"raftkv ${COMMAND_NAME}" has exited: check the limits on memory and processes`,
      );
  }

  /** Sends a report now, and then at intervals. */
  keepReporting(report: () => LockReport): void {
    const send = async (): Promise<void> => {
      await this.#process.stdin.write(`${JSON.stringify(report())}\n`);
      await this.#process.stdin.flush();
    };
    // A write fails if the watchdog was killed. This process then still guards the command.
    const trySending = (): void => void send().catch(() => {});
    clearInterval(this.#timer);
    this.#timer = setInterval(trySending, REPORT_INTERVAL_MS);
    trySending();
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
    this.#process.kill("SIGKILL");
  }
}
