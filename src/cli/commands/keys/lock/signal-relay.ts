/**
 * Passes the signals of `raftkv lock` on to its command, each once. A signal to the whole process group, as from
 * Ctrl-C, has reached the command already, and many programs skip their cleanup at a second one.
 *
 * Bun does not tell who sent a signal. So a witness runs in the group: if the signal has killed it, the signal went to
 * the whole group.
 */
import { isHangupIgnored } from "../../../shared/process/inherited.ts";
import type { Child } from "../../../shared/process/posix-spawn.ts";
import { listProcesses } from "./process-table.ts";
import { Witness, type FatalSignal } from "./witness.ts";

const STOP_SIGNALS: readonly NodeJS.Signals[] = ["SIGINT", "SIGTERM", "SIGHUP", "SIGQUIT"];
const RELAYED_SIGNALS: readonly NodeJS.Signals[] = [...STOP_SIGNALS, "SIGUSR1", "SIGUSR2"];

/** Replaces this process's signal handlers until it is disposed. Create it in the turn that starts the command. */
export class SignalRelay implements Disposable {
  /** The process that gets the signals. */
  command: Child | null = null;
  readonly #cleanup = new DisposableStack();
  #hasSeenStopSignal = false;
  #witness = new Witness();
  /** The answer of the witness, which signals that arrive together share. */
  #pendingAnswer: Promise<FatalSignal> | null = null;

  constructor() {
    this.#cleanup.defer(() => this.#witness.end());
    for (const name of RELAYED_SIGNALS) {
      if (name === "SIGHUP" && isHangupIgnored()) continue;
      const former = process.listeners(name);
      const relay = (): void => void this.#relay(name);
      process.on(name, relay);
      for (const listener of former) process.off(name, listener);
      this.#cleanup.defer(() => {
        for (const listener of former) process.on(name, listener);
        process.off(name, relay);
      });
    }
  }

  get witnessPid(): number {
    return this.#witness.pid;
  }

  /** Resolves to whether a signal has arrived that usually asks a program to stop. */
  async hasSeenStopSignal(): Promise<boolean> {
    // After a signal to the group, the command can exit before this process has run its handler.
    const signal = await (this.#pendingAnswer ??= this.#askWitness());
    return this.#hasSeenStopSignal || STOP_SIGNALS.some((name) => name === signal);
  }

  async #relay(name: NodeJS.Signals): Promise<void> {
    this.#hasSeenStopSignal ||= STOP_SIGNALS.includes(name);
    const wentToGroup = name === (await (this.#pendingAnswer ??= this.#askWitness()));
    if (!wentToGroup || this.#hasCommandLeftGroup()) this.command?.kill(name);
  }

  async #askWitness(): Promise<FatalSignal> {
    const signal = await this.#witness.fatalSignal();
    if (signal !== null && !this.#cleanup.disposed) this.#witness = new Witness();
    this.#pendingAnswer = null;
    return signal;
  }

  /** Returns whether the command has made its own process group, as `timeout` does. */
  #hasCommandLeftGroup(): boolean {
    const both = listProcesses().filter(({ pid }) => pid === process.pid || pid === this.command?.pid);
    return new Set(both.map(({ groupId }) => groupId)).size > 1;
  }

  [Symbol.dispose](): void {
    this.#cleanup.dispose();
  }
}
