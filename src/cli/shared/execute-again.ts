import type { RuntimeSettings } from "../../base/config/runtime-settings.ts";
import { selfCommand } from "../../base/process/self-command.ts";

/** Starts this program again, unless its environment has all of `settings`. */
export function ensureRuntimeSettings(settings: RuntimeSettings): void {
  if (!Object.keys(settings).every((name) => name in process.env)) executeAgain(settings);
}

/** Starts this program again with the same arguments. It keeps its pid, to which its parent sends signals. */
export function executeAgain(settings: RuntimeSettings): void {
  const args = [process.argv0, ...selfCommand().slice(1), ...process.argv.slice(2)];
  process.execve?.(process.execPath, args, { ...settings, ...process.env });
}
