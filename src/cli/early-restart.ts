/**
 * Re-executes the process on import if it needs other runtime settings. This must be the program's first import, or the
 * other modules would be loaded twice.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { MEMBER_RUNTIME_SETTINGS, SMALL_ADDRESS_SPACE_SETTINGS } from "../base/config/runtime-settings.ts";
import { ensureRuntimeSettings } from "./shared/execute-again.ts";

const isInvokedViaEtcdLink = basename(process.argv0) === "etcd";
const isEtcdCommand = isInvokedViaEtcdLink || process.argv[2] === "etcd";
const isInfoOnlyInvocation = process.argv.some((arg) => /^--?(?:check|h|help|version)(?:=|$)/.test(arg));
if (isEtcdCommand && !isInfoOnlyInvocation) ensureRuntimeSettings(MEMBER_RUNTIME_SETTINGS);
else if (forbidsOvercommit()) ensureRuntimeSettings(SMALL_ADDRESS_SPACE_SETTINGS);
if (isInvokedViaEtcdLink) setProcessNameToEtcd();

function forbidsOvercommit(): boolean {
  try {
    return readFileSync("/proc/sys/vm/overcommit_memory", "latin1").trim() === "2";
  } catch {
    return false;
  }
}

/**
 * Sets the process name, so that `pgrep etcd` finds it. After a re-exec, Linux would name it after the executable
 * instead of the etcd symlink.
 */
function setProcessNameToEtcd(): void {
  try {
    writeFileSync("/proc/self/comm", "etcd", { flag: "r+" });
  } catch {
    // There is no /proc, or it is read-only.
  }
}
