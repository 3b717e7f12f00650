import { writeFileSync } from "node:fs";
import { selfCommand } from "../../base/self-command.ts";
import { SERVER_ENVIRONMENT, serverEnvironment } from "../../frontend/supervisor/launcher.ts";

/** Starts this program again with the settings of the runtime. It keeps its pid, to which programs that start etcd send signals. */
export function takeServerEnvironment(): void {
  if (!Object.keys(SERVER_ENVIRONMENT).every((name) => name in process.env)) executeAgain();
}

/** Lets `pgrep etcd` find this process. Linux names it after the executed file, which is not the link after a second start. */
export function takeEtcdName(): void {
  try {
    writeFileSync("/proc/self/comm", "etcd", { flag: "r+" });
  } catch {
    // There is no /proc, or it is read-only.
  }
}

export function executeAgain(): void {
  const args = [process.argv0, ...selfCommand().slice(1), ...process.argv.slice(2)];
  process.execve?.(process.execPath, args, { ...serverEnvironment(), ...process.env });
}
