import { selfCommand } from "../../base/self-command.ts";
import { SERVER_ENVIRONMENT, serverEnvironment } from "../../frontend/supervisor/launcher.ts";

/** Starts this program again with the settings of the runtime. It keeps its pid, to which programs that start etcd send signals. */
export function takeServerEnvironment(): void {
  if (Object.keys(SERVER_ENVIRONMENT).every((name) => name in process.env)) return;
  const args = [process.argv0, ...selfCommand().slice(1), ...process.argv.slice(2)];
  process.execve?.(process.execPath, args, { ...serverEnvironment(), ...process.env });
}
