import { cgroupCores } from "../../../base/cgroup.ts";
import type { ServerOptions } from "../../../server/options.ts";
import { OS_SYSTEM } from "../../../server/system.ts";
import { shouldWarmUp, warmUp } from "../../../server/warm-up/warm-up.ts";
import { lacksJit } from "../../shared/service-manager.ts";

/** Returns the warm-up for a member in this process; null if it has none. */
export function chooseWarmUp(): ServerOptions["warmUp"] {
  const conditions = {
    setting: process.env["RAFTKV_WARM_UP"],
    hasJit: !lacksJit(),
    cores: cgroupCores(),
    memoryBytes: OS_SYSTEM.memoryLimitBytes(),
  };
  return shouldWarmUp(conditions) ? warmUp : null;
}
