/** Supervises a member as systemd does with Restart=on-failure. */
import type { LoggedProcess } from "../../../harness/processes.ts";

/** RestartSec in RaftKV's unit. */
export const RESTART_MS = 5000;
const STOP_TIMEOUT_MS = 20_000;

export class Service {
  /** How often the process has ended by itself. */
  exits = 0;
  readonly #launch: () => LoggedProcess;
  readonly #log: (line: string) => void;
  #process: LoggedProcess | null = null;
  #restart: Timer | undefined;

  constructor(launch: () => LoggedProcess, log: (line: string) => void) {
    this.#launch = launch;
    this.#log = log;
  }

  start(): void {
    this.#log("starts");
    this.#process = this.#launch();
    void this.#supervise(this.#process);
  }

  signal(signal: NodeJS.Signals): void {
    this.#process?.signal(signal);
  }

  /** Resolves when the process has ended. It is not started again. */
  async stop(signal: NodeJS.Signals): Promise<void> {
    const stopping = this.#process;
    this.#process = null;
    clearTimeout(this.#restart);
    if (stopping === null) return;
    this.#log(`gets ${signal}`);
    stopping.signal(signal);
    const timeout = setTimeout(() => stopping.signal("SIGKILL"), STOP_TIMEOUT_MS);
    await stopping.ended;
    clearTimeout(timeout);
    this.#log("has stopped");
  }

  async #supervise(started: LoggedProcess): Promise<void> {
    const { code } = await started.ended;
    if (this.#process !== started) return;
    this.#process = null;
    this.exits += 1;
    this.#log(`has exited with ${code ?? "a signal"}`);
    if (code !== 0) this.#restart = setTimeout(() => this.start(), RESTART_MS);
  }
}
