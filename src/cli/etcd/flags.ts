/** Reads flags as etcd does: with one dash or two, from variables such as ETCD_DATA_DIR, or from the file of --config-file. */
import { resolve } from "node:path";
import type { Parameters } from "../shared/command.ts";
import { UsageError } from "../shared/result.ts";
import { didYouMeanSuffix } from "../shared/suggestion.ts";
import { settingsInFile, type RawSetting } from "./config-file.ts";
import {
  SUPPORTED_FLAGS,
  NON_ETCD_FLAGS,
  REFUSED_FLAGS,
  IGNORED_FLAGS,
  type EtcdFlags,
  type ParsedEtcdSettings,
} from "./flag-table.ts";
import { flagsIgnoredByAutoJoin, withImpliedAutoJoinFlags } from "./peers/joining-flags.ts";

export type { NamedPeerUrl as NamedUrl } from "./flag-values.ts";

export type EnvVariables = Readonly<Record<string, string | undefined>>;

const FLAG_DEFINITIONS: Parameters = SUPPORTED_FLAGS;

const FEATURE_GATES_FLAG = "feature-gates";

const BOOLEAN_FLAGS: ReadonlySet<string> = new Set([
  ...Object.keys(FLAG_DEFINITIONS).filter((name) => FLAG_DEFINITIONS[name]?.valueNameInHelp === null),
  ...IGNORED_FLAGS.flatMap(({ booleanFlags = [] }) => booleanFlags),
]);

const IGNORE_REASON_BY_FLAG: ReadonlyMap<string, string> = new Map(
  IGNORED_FLAGS.flatMap(({ reason, valueFlags = [], booleanFlags = [] }) =>
    [...valueFlags, ...booleanFlags].map((name) => [name, reason] as const),
  ),
);

const KNOWN_FLAGS: ReadonlySet<string> = new Set([
  ...Object.keys(FLAG_DEFINITIONS),
  ...IGNORE_REASON_BY_FLAG.keys(),
  ...REFUSED_FLAGS.flatMap(({ valueFlags = [] }) => valueFlags),
  FEATURE_GATES_FLAG,
]);

/**
 * ETCD_* environment variables that must not be read as flags. For example, container images set ETCD_VERSION to a
 * release number, which is not a value for --version.
 */
const NON_FLAG_VARIABLES: ReadonlySet<string> = new Set([
  "ETCD_VERSION",
  "ETCD_ROOT_PASSWORD",
  "ETCD_CLUSTER_SECRET",
]);

/** etcd's default for --initial-cluster. etcd treats this value as unset, whatever the member's name and URLs are. */
const DEFAULT_INITIAL_CLUSTER = "default=http://localhost:2380";

/** Parses etcd's settings. Flags override variables, and --config-file replaces both. Throws UsageError. */
export function readFlags(args: readonly string[], environment: EnvVariables): ParsedEtcdSettings {
  const typed = indexSettingsByName(settingsFromArguments(args));
  // With --version, ignore the environment and the config file, so that the version is printed even if they contain
  // errors.
  const isVersion = parseBooleanSetting(typed.get("version"));
  const outer = isVersion
    ? typed
    : indexSettingsByName([...settingsFromEnvironment(environment), ...typed.values()]);
  const path = isVersion ? "" : (outer.get("config-file")?.valueText ?? "");
  const isKept = ({ name }: RawSetting): boolean =>
    path === "" || name === "config-file" || Object.hasOwn(NON_ETCD_FLAGS, name);
  const inFile = path === "" ? [] : settingsInFile(path).filter(({ name }) => name !== "version");
  const given = indexSettingsByName([...inFile, ...outer.values().filter(isKept)]);
  if (
    given.get("initial-cluster")?.valueText === DEFAULT_INITIAL_CLUSTER &&
    (given.get("name")?.valueText || "default") !== "default"
  ) {
    given.delete("initial-cluster");
  }
  const values = parseFlagValues(given);
  const flags = isVersion ? values : withImpliedAutoJoinFlags(values);
  const unused = [
    ...(flags["auto-join"] ? flagsIgnoredByAutoJoin(values) : []),
    ...given.values().flatMap(ignoredSettingsWithReasons),
    ...outer
      .values()
      .filter((setting) => !isKept(setting))
      .map(({ name }) => [name, "as in etcd, only --config-file counts"] as const),
  ];
  const ignored = new Map<string, readonly string[]>();
  for (const [name, reason] of unused) ignored.set(reason, [...(ignored.get(reason) ?? []), name]);
  const refusals = given.values().map(unsupportedFlagMessage);
  return {
    flags,
    sourceByFlag: new Map(
      given
        .values()
        .flatMap(({ name, valueText, originDescription }) =>
          valueText === "" ? [] : [[name, originDescription] as const],
        ),
    ),
    unknownEnvVariables: Object.keys(environment).filter(isUnknownEtcdEnvVariable).toSorted(),
    ignoredFlagsByReason: ignored,
    errorIfFirstStart: refusals.find(Boolean) ?? discoverySrvError(flags),
  };
}

function discoverySrvError({ "discovery-srv": domain, "initial-cluster": listed }: EtcdFlags): string | null {
  if (domain === null) return null;
  if (listed !== null) return "--discovery-srv and --initial-cluster exclude each other";
  const isDomain = /^[\w-]+(?:\.[\w-]+)*\.?$/.test(domain);
  return isDomain
    ? null
    : `--discovery-srv must be a domain such as example.com, not ${JSON.stringify(domain)}`;
}

export function dataDirectoryOf(flags: EtcdFlags): string {
  return resolve(flags["data-dir"] ?? `${flags.name}.etcd`);
}

/** Indexes settings by name, without the "experimental-" prefix. Later settings win. */
function indexSettingsByName(settings: Iterable<RawSetting>): Map<string, RawSetting> {
  const all = new Map<string, RawSetting>();
  for (const setting of settings) {
    const name = withoutExperimentalPrefix(setting.name);
    // Repeated --feature-gates accumulate instead of overriding each other.
    const earlier = name === FEATURE_GATES_FLAG ? `${all.get(name)?.valueText ?? ""},` : "";
    all.set(name, { ...setting, name, valueText: earlier + setting.valueText });
  }
  return all;
}

function withoutExperimentalPrefix(name: string): string {
  return name.replace(/^experimental-/, "");
}

/** Returns the flag name for an ETCD_* environment variable; null if there is no such flag. */
function flagNameForVariable(variable: string): string | null {
  if (!/^ETCD_[A-Z\d_]+$/.test(variable) || NON_FLAG_VARIABLES.has(variable)) return null;
  const name = variable.slice("ETCD_".length).toLowerCase().replaceAll("_", "-");
  return KNOWN_FLAGS.has(withoutExperimentalPrefix(name)) ? name : null;
}

/** Returns whether an ETCD_* variable matches no flag. That is not an error: other programs set ETCD_IMAGE, for example. */
function isUnknownEtcdEnvVariable(variable: string): boolean {
  return (
    variable.startsWith("ETCD_") &&
    !NON_FLAG_VARIABLES.has(variable) &&
    flagNameForVariable(variable) === null
  );
}

function* settingsFromEnvironment(environment: EnvVariables): Generator<RawSetting> {
  for (const [variable, text = ""] of Object.entries(environment)) {
    const name = flagNameForVariable(variable);
    if (name === null || text === "") continue;
    yield { name, valueText: text, originDescription: variable };
  }
}

function* settingsFromArguments(args: readonly string[]): Generator<RawSetting> {
  const refused = REFUSED_FLAGS.find(({ subcommands }) => subcommands?.includes(args[0] ?? ""));
  if (refused !== undefined)
    throw new UsageError(`"etcd ${args[0]}" is not supported: ${refused.whatToDoInstead}`);
  const rest = args.values();
  for (const arg of rest) {
    const word = arg === "--" ? rest.next().value : arg;
    if (word === undefined) return;
    const [, name, value] = /^--?([^=-][^=]*)(?:=(.*))?$/s.exec(arg) ?? [];
    if (name === undefined) throw new UsageError(`unexpected argument ${JSON.stringify(word)}`);
    if (!KNOWN_FLAGS.has(withoutExperimentalPrefix(name))) {
      const hint = didYouMeanSuffix(
        `--${name}`,
        Array.from(KNOWN_FLAGS, (each) => `--${each}`),
      );
      throw new UsageError(`--${name} is not supported: "raftkv etcd --help" lists the flags${hint}`);
    }
    const isSwitch = BOOLEAN_FLAGS.has(withoutExperimentalPrefix(name));
    const text = value ?? (isSwitch ? "true" : rest.next().value);
    if (text === undefined) throw new UsageError(`--${name} needs a value`);
    yield { name, valueText: text, originDescription: `--${name}` };
  }
}

/**
 * Returns a [name, reason] pair if the setting is ignored, and no pair if it takes effect. For --feature-gates, returns
 * one pair for each gate. Throws UsageError if the setting is refused.
 */
function ignoredSettingsWithReasons(
  setting: RawSetting,
): readonly (readonly [name: string, reason: string])[] {
  const { name, valueText, originDescription } = setting;
  if (valueText === "" || Object.hasOwn(FLAG_DEFINITIONS, name)) return [];
  if (name === FEATURE_GATES_FLAG) return parseIgnoredFeatureGates(valueText, originDescription);
  const refused = REFUSED_FLAGS.find(({ valueFlags }) => valueFlags?.includes(name));
  if (refused === undefined)
    return [[name, IGNORE_REASON_BY_FLAG.get(name) ?? "etcd 3.4 to 3.7 have no such setting"]];
  if (refused.whyIgnoredIfDataExists !== undefined) return [[name, refused.whyIgnoredIfDataExists]];
  const refusal = unsupportedFlagMessage(setting);
  if (refusal === null) return [];
  throw new UsageError(refusal);
}

function unsupportedFlagMessage({ name, valueText, originDescription }: RawSetting): string | null {
  const refused = REFUSED_FLAGS.find(({ valueFlags }) => valueFlags?.includes(name));
  if (refused === undefined || valueText === "" || refused.valuesThatDisableFeature?.includes(valueText))
    return null;
  return `${originDescription} is not supported: ${refused.whatToDoInstead}`;
}

function parseIgnoredFeatureGates(
  text: string,
  source: string,
): readonly (readonly [name: string, reason: string])[] {
  const parts = text.split(",").filter((part) => part.trim() !== "");
  return parts.map((part) => {
    const [gate = "", value = ""] = part.split("=").map((word) => word.trim());
    const row = IGNORED_FLAGS.find(({ featureGates }) => featureGates?.includes(gate));
    if (row === undefined) throw new UsageError(`${source} has the unknown gate ${JSON.stringify(gate)}`);
    if (!BOOLEAN_PATTERN.test(value)) throw new UsageError(`${source} needs ${gate}=true or ${gate}=false`);
    return [gate, row.reason];
  });
}

function parseFlagValues(given: ReadonlyMap<string, RawSetting>): EtcdFlags {
  const values = Object.entries(FLAG_DEFINITIONS).map(([name, parameter]) => {
    const { valueText, originDescription } = given.get(name) ?? {
      valueText: "",
      originDescription: `--${name}`,
    };
    const value = valueText || parameter.default;
    return [
      name,
      BOOLEAN_FLAGS.has(name) && value !== null
        ? parseBooleanSetting({ name, valueText: value, originDescription })
        : parameter.read(value, originDescription),
    ];
  });
  const flags: EtcdFlags = Object.fromEntries(values);
  if (flags["tls-min-version"] === "TLS1.3" && flags["tls-max-version"] === "TLS1.2") {
    throw new UsageError("--tls-min-version is above --tls-max-version");
  }
  if (flags["tls-min-version"] === "TLS1.3" && flags["cipher-suites"] !== null) {
    throw new UsageError("--cipher-suites cannot be chosen with --tls-min-version TLS1.3");
  }
  return flags;
}

const BOOLEAN_PATTERN = /^(?:[01tf]|true|false)$/i;

function parseBooleanSetting(setting: RawSetting | undefined): boolean {
  if (setting === undefined || setting.valueText === "") return false;
  const { valueText, originDescription } = setting;
  if (BOOLEAN_PATTERN.test(valueText)) return /^[1t]/i.test(valueText);
  throw new UsageError(`${originDescription} must be true or false, not ${JSON.stringify(valueText)}`);
}
