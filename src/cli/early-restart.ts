/**
 * Importing this module re-executes the process if the JavaScript runtime must be started with different settings. It
 * must be the program's first import, because any module loaded before the re-exec has to be loaded again.
 */
import { readFileSync } from "node:fs";
import { basename } from "node:path";
import { memberBunTuning, SMALL_ADDRESS_SPACE_TUNING } from "../base/config/runtime-settings.ts";
import { reexecKeepingInheritance, reexecUnlessBunTuned } from "./shared/execute-again.ts";
import { raiseOpenFileLimit } from "./shared/process/open-file-limit.ts";
import { setProcessName } from "./shared/process/process-name.ts";

const isInvokedViaEtcdLink = basename(process.argv0) === "etcd";
const isEtcdCommand = isInvokedViaEtcdLink || process.argv[2] === "etcd";
const isInfoOnlyInvocation = process.argv.some((arg) => /^--?(?:check|h|help|version)(?:=|$)/.test(arg));
if (isEtcdCommand && !isInfoOnlyInvocation) reexecUnlessBunTuned(memberBunTuning());
else if (isMemoryOvercommitDisabled()) reexecKeepingInheritance(SMALL_ADDRESS_SPACE_TUNING);
// Only now, so that the new process still finds the limit of the caller.
raiseOpenFileLimit();
// After a re-exec, Linux names a process after the executable, and not after the symlink through which it was started.
if (isInvokedViaEtcdLink) setProcessName("etcd");

function isMemoryOvercommitDisabled(): boolean {
  try {
    return readFileSync("/proc/sys/vm/overcommit_memory", "latin1").trim() === "2";
  } catch {
    return false;
  }
}
