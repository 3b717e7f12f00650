/** A process in the group of `raftkv lock` that echoes its input, and dies of every signal that is sent to that group. */
import { readSync, writeSync } from "node:fs";
import { selfCommand } from "../../../../base/process/self-command.ts";
import { defineCommand } from "../../../shared/command.ts";
import { loadLibc } from "../../../../base/process/libc.ts";
import { setProcessName } from "../../../shared/process/process-name.ts";
import { silentResult } from "../../../shared/result.ts";

const COMMAND_NAME = "lock-witness";
const PR_SET_DUMPABLE = 4;

export type FatalSignal = Bun.Subprocess["signalCode"];

/** The witness for an image without a shell. Elsewhere it is `cat`, which needs far less memory and time. */
export const lockWitnessCommand = defineCommand({
  name: COMMAND_NAME,
  summary: 'Show "raftkv lock" whether a signal was sent to its whole process group',
  async run() {
    // Under this name, "killall raftkv" does not look like a signal to the group.
    setProcessName(COMMAND_NAME);
    // SIGQUIT must leave no core file.
    loadLibc("process")?.prctl(PR_SET_DUMPABLE, 0, 0, 0, 0);
    const byte = Buffer.alloc(1);
    while (readSync(0, byte) === 1) writeSync(1, byte);
    return silentResult(0);
  },
});

export class Witness {
  readonly #process = spawnWitness();
  readonly pid = this.#process.pid;
  readonly #echoes = this.#process.stdout.getReader();

  /** Resolves to the signal that has killed the witness, or to null. A process with a fatal signal pending cannot echo. */
  async fatalSignal(): Promise<FatalSignal> {
    if (await this.#stillEchoes().catch(() => false)) return null;
    await this.#process.exited;
    return this.#process.signalCode;
  }

  async #stillEchoes(): Promise<boolean> {
    await this.#process.stdin.write("\n");
    await this.#process.stdin.flush();
    return !(await this.#echoes.read()).done;
  }

  end(): void {
    this.#process.kill("SIGKILL");
  }
}

function spawnWitness(): Bun.Subprocess<"pipe", "pipe", "ignore"> {
  const cat = Bun.which("cat", { PATH: "/usr/bin:/bin" });
  if (cat === null || Bun.which("/bin/sh") === null)
    return Bun.spawn([...selfCommand(), COMMAND_NAME], {
      stdio: ["pipe", "pipe", "ignore"],
      argv0: COMMAND_NAME,
    });
  // Without the limit, SIGQUIT could leave a core file.
  return Bun.spawn(["/bin/sh", "-c", `ulimit -c 0; exec ${cat}`], {
    stdio: ["pipe", "pipe", "ignore"],
    env: {},
  });
}
