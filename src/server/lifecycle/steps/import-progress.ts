import { reportLongWork } from "../../../base/long-work.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import type { ImportProgress } from "../../../etcd-files/import.ts";
import { systemClock } from "../../system.ts";

const INTERVAL_MS = 2000;

/** Logs how far the reading of etcd's data has got, if it takes long. */
export function createImportProgressLogger(log: Logger): ImportProgress {
  let logAtMs = systemClock.nowMs() + INTERVAL_MS;
  return (step, bytes, totalBytes) => {
    reportLongWork();
    if (systemClock.nowMs() < logAtMs) return;
    log.info(`${step} the data of etcd`, { bytes, totalBytes });
    logAtMs = systemClock.nowMs() + INTERVAL_MS;
  };
}
