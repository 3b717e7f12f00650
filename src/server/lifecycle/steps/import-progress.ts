import { reportBlockingWorkProgress } from "../../../base/long-work.ts";
import type { Logger } from "../../../base/observability/logger.ts";
import type { ImportProgressCallback } from "../../../etcd-files/import.ts";
import { systemClock } from "../../system.ts";

const LOG_INTERVAL_MS = 2000;

/** Returns a callback that logs the progress of reading etcd's data, at most every two seconds. */
export function createImportProgressLogger(log: Logger): ImportProgressCallback {
  let logAtMs = systemClock.nowMs() + LOG_INTERVAL_MS;
  return (step, bytes, totalBytes) => {
    reportBlockingWorkProgress();
    if (systemClock.nowMs() < logAtMs) return;
    log.info(`${step} the data of etcd`, { bytes, totalBytes });
    logAtMs = systemClock.nowMs() + LOG_INTERVAL_MS;
  };
}
