/**
 * Runs the backup agent ("raftkv backup run") for --backup-to. The agent connects directly to the members, so it keeps
 * working while the frontend shuts down.
 */
import { backoffMs, type Backoff } from "../../base/backoff.ts";
import type { CertificateFiles } from "../../base/config/tls.ts";
import { describeError } from "../../base/errors.ts";
import { createLogger } from "../../base/observability/logger.ts";
import type { Cluster } from "../../routing/calls/cluster.ts";

const RESTART_BACKOFF: Backoff = { firstMs: 100, maxMs: 10_000 };
/** How long a stopping agent gets before SIGKILL. It exceeds the time that the agent spends archiving the last writes. */
const STOP_GRACE_PERIOD_MS = 15_000;

/** The backup agent's TLS settings, which are the same as the frontend's. */
export interface AgentTls {
  readonly files: CertificateFiles | null;
  readonly allowsPlain: boolean;
  readonly allowsWeak: boolean;
}

export class BackupAgentProcess {
  readonly #command: readonly string[];
  readonly #log = createLogger("frontend", "backup");
  /** The comma-separated member addresses, or "" until a cluster is known. */
  #memberAddressesFlagValue = "";
  #child: Bun.Subprocess<"pipe", "ignore", "inherit"> | null = null;
  #restartTimer: ReturnType<typeof setTimeout> | null = null;
  #consecutiveFailures = 0;
  #isStopping = false;

  /** `command` is the agent's command line without --address. */
  constructor(command: readonly string[]) {
    this.#command = command;
  }

  /** Starts the agent, or restarts it if the members' addresses have changed. */
  ensureRunningForCluster({ members }: Cluster): void {
    const addresses = members.map(({ address }) => address).join();
    if (this.#isStopping || addresses === this.#memberAddressesFlagValue) return;
    this.#memberAddressesFlagValue = addresses;
    void this.#stopChild();
    this.#start();
  }

  /** Resolves when the agent has archived the last writes, or has given up. */
  async stop(): Promise<void> {
    this.#isStopping = true;
    // If the agent has exited and is waiting for its restart, start it now, so that it can archive the last writes.
    if (this.#restartTimer !== null) this.#start();
    if (this.#restartTimer !== null) clearTimeout(this.#restartTimer);
    await this.#stopChild();
  }

  #start(): void {
    if (this.#restartTimer !== null) clearTimeout(this.#restartTimer);
    this.#restartTimer = null;
    const startMs = performance.now();
    try {
      // Detach the agent, so that Ctrl-C does not stop it before it has archived the last write. The agent exits when
      // its stdin closes, which also happens if the frontend is killed.
      const child = Bun.spawn([...this.#command, "--address", this.#memberAddressesFlagValue], {
        stdio: ["pipe", "ignore", "inherit"],
        detached: true,
      });
      this.#child = child;
      void child.exited.then(() => this.#handleExit(child, performance.now() - startMs));
    } catch (error) {
      this.#log.warn("cannot start the agent; trying again", { why: describeError(error) });
      this.#scheduleRestart();
    }
  }

  #handleExit(child: Bun.Subprocess, livedMs: number): void {
    if (child !== this.#child) return;
    this.#child = null;
    if (livedMs > backoffMs(RESTART_BACKOFF, this.#consecutiveFailures + 1) + 1000)
      this.#consecutiveFailures = 0;
    this.#log.warn("the agent has ended; starting it again", { how: child.signalCode ?? child.exitCode });
    this.#scheduleRestart();
  }

  #scheduleRestart(): void {
    this.#consecutiveFailures += 1;
    this.#restartTimer = setTimeout(
      () => this.#start(),
      backoffMs(RESTART_BACKOFF, this.#consecutiveFailures),
    );
  }

  async #stopChild(): Promise<void> {
    const child = this.#child;
    this.#child = null;
    if (child === null) return;
    const timer = setTimeout(() => child.kill("SIGKILL"), STOP_GRACE_PERIOD_MS);
    await child.stdin.end();
    await child.exited;
    clearTimeout(timer);
  }
}
