/**
 * Tolerates invalid values for the settings that release 0.1 ignored. A member that ran with such a value must still
 * start after an upgrade, so it logs a warning and uses the default. Invalid values in --config-file remain errors, as
 * in etcd, because release 0.1 did not support that file.
 */
import { RaftKvError } from "../../base/errors.ts";
import { createLogger } from "../../base/observability/logger.ts";
import type { Parameters } from "../shared/command.ts";
import { UsageError } from "../shared/result.ts";
import { SUPPORTED_FLAGS, type EtcdFlags, type ParsedEtcdSettings } from "../etcd/flag-table.ts";

/** The options that release 0.1 ignored. The patterns also match flags that etcd does not have. */
const FORMERLY_IGNORED_VALUE_FLAGS =
  /^(?:auth-token(?:-ttl)?|(?:auto-compaction|backend|grpc-keepalive|max|warning)-.+|bcrypt-cost|compact.+|corrupt-check-time|feature-gates|heartbeat-interval|log-(?:format|outputs)|quota-backend-bytes)$/;

export const FORMERLY_IGNORED_BOOLEAN_FLAGS: RegExp = /^(?:enable-grpc-gateway|socket-reuse-.+)$/;

/** Settings that release 0.1 ignored in environment variables, but refused on the command line. */
const FORMERLY_IGNORED_VARIABLES =
  /^(?:(?:peer-)?client-(?:cert|key)-file|cors|discovery-token|enable-log-rotation|listen-client-http-urls|log-output|log-rotation-config-json|peer-skip-client-san-verification|proxy)$/;

/** Environment variables for which the value "false" means unset, for compatibility with release 0.1. */
const FLAGS_WHERE_FALSE_MEANS_UNSET =
  /^(?:cipher-suites|config-file|discovery(?:-srv|-endpoints)?|host-whitelist|tls-m..-version|wal-dir|.+-allowed-.+|.+-crl-file)$/;

/** Groups of flags that fall back to their defaults if a value parses but is unusable, such as the path of a missing file. */
export const TOKEN_FLAGS_IGNORED_IF_INVALID = ["auth-token"] as const;
export const PEER_FLAGS_IGNORED_IF_INVALID = ["peer-client-cert-file", "peer-client-key-file"] as const;
export const CLIENT_FLAGS_IGNORED_IF_INVALID = [
  "client-cert-file",
  "client-key-file",
  "listen-client-http-urls",
] as const;

export function isFormerlyIgnoredFlag(name: string): boolean {
  return FORMERLY_IGNORED_VALUE_FLAGS.test(name) || FORMERLY_IGNORED_BOOLEAN_FLAGS.test(name);
}

export function isFormerlyIgnoredVariable(name: string): boolean {
  return isFormerlyIgnoredFlag(name) || FORMERLY_IGNORED_VARIABLES.test(name);
}

export function countsAsUnsetVariable(name: string, text: string): boolean {
  return text === "" || (text === "false" && FLAGS_WHERE_FALSE_MEANS_UNSET.test(name));
}

/**
 * Calls `use` with the flags. If that fails, resets some flags to their defaults, retries, and warns. A flag is reset
 * if it is in both `names` and `flagsIgnoredIfInvalid`.
 *
 * Release 0.1 accepted the flags in `flagsIgnoredIfInvalid` without using them, so a command line that worked with 0.1
 * may give them invalid values.
 */
export async function withInvalidFlagsIgnored<T>(
  { flags, flagsIgnoredIfInvalid }: Pick<ParsedEtcdSettings, "flags" | "flagsIgnoredIfInvalid">,
  names: readonly (keyof EtcdFlags)[],
  use: (flags: EtcdFlags) => T | Promise<T>,
): Promise<T> {
  try {
    return await use(flags);
  } catch (error) {
    const dropped = names.filter((name) => flagsIgnoredIfInvalid.has(name));
    if (dropped.length === 0 || !(error instanceof UsageError || error instanceof RaftKvError)) throw error;
    const parameters: Parameters = SUPPORTED_FLAGS;
    const defaults = dropped.map((name) => [
      name,
      parameters[name]?.read(SUPPORTED_FLAGS[name].default, name),
    ]);
    const result = await use({ ...flags, ...Object.fromEntries(defaults) });
    warnFlagsHaveNoEffect(dropped, error.message);
    return result;
  }
}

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
