import type { BunTuningVariables } from "../../base/config/runtime-settings.ts";
import { ownArguments } from "../../base/process/self-command.ts";
import {
  ADDED_VARIABLES,
  argumentsAsBytes,
  environmentAsBytes,
  keepDescriptorsOnExec,
} from "./process/inherited.ts";
import { cStringArray, loadLibc } from "../../base/process/libc.ts";

/** Re-executes this program with the environment variables in `settings`, unless all of them are already set. */
export function reexecUnlessBunTuned(settings: BunTuningVariables): void {
  if (!Object.keys(settings).every((name) => name in process.env)) reexecSelf(settings);
}

/**
 * Like `reexecUnlessBunTuned`, for a command that may start a user's program. `process.execve` would close the caller's
 * descriptors, and change bytes that are not UTF-8.
 */
export function reexecKeepingInheritance(settings: BunTuningVariables): void {
  const missing = Object.entries(settings).filter(([name]) => !(name in process.env));
  if (missing.length === 0) return;
  const libc = loadLibc("process");
  const args = argumentsAsBytes();
  if (libc === null || args === null) return reexecSelf(settings);
  const added = [...missing, [ADDED_VARIABLES, missing.map(([name]) => name).join()]];
  const environment = [...environmentAsBytes(), ...added.map((pair) => Buffer.from(pair.join("=")))];
  keepDescriptorsOnExec(libc, true);
  libc.execve(Buffer.from(`${process.execPath}\0`), cStringArray(args), cStringArray(environment));
}

/** Re-executes this program with the same arguments. The pid stays the same, so the parent's signals still arrive. */
export function reexecSelf(settings: BunTuningVariables): void {
  process.execve?.(process.execPath, ownArguments(), { ...settings, ...process.env });
}
