/** Logs the settings that a member accepts but does not use. */
import { createLogger } from "../../base/observability/logger.ts";
import type { ParsedEtcdSettings } from "./flag-table.ts";

/**
 * Warns about ignored flags and unknown environment variables. Values are not logged, because a misspelled variable may
 * hold a password.
 */
export function warnOfIgnoredSettings({
  ignoredFlagsByReason,
  unknownEnvVariables: variables,
}: ParsedEtcdSettings): void {
  for (const [reason, names] of ignoredFlagsByReason) warnFlagsHaveNoEffect(names, reason);
  if (variables.length > 0)
    createLogger("server").warn("these variables are unknown, and have no effect", { variables });
}

export function warnFlagsHaveNoEffect(names: readonly string[], reason: string): void {
  createLogger("server").warn("these flags have no effect", { flags: names, reason });
}
