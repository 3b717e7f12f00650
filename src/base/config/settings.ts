/**
 * Every key of config.ini, with its default and its parser. The sample config.ini explains what each key does. A test
 * checks that both files have the same defaults.
 */
import { LOG_LEVELS } from "../observability/log-line.ts";
import { invalidIniSettingError, findSetting, equalsIgnoringCase, type IniSetting } from "./ini-file.ts";
import { optionalPathReader, stateDirectoryPathReader } from "./paths.ts";
import { COMPACTION_MODES, retentionValueReader } from "./retention.ts";
import {
  listenHostReader,
  caseInsensitive,
  integerReader,
  oneOf,
  portReader,
  serverIdsReader,
  booleanReader,
  type ValueReader,
} from "./value-reader.ts";

interface Setting<T> {
  /** The default value, as it would be written in config.ini. */
  readonly default: string;
  readonly reader: ValueReader<T>;
}

export const CONFIG_INI_SCHEMA = {
  Global: {
    base_address: setting("127.0.0.1", caseInsensitive(listenHostReader)),
  },
  Servers: {
    base_port: setting("9001", portReader),
    base_source_port: setting("7001", portReader),
    max_workers: setting("10", integerReader(1, 1_000_000)),
    persistent_state_path: setting("raft_state", stateDirectoryPathReader),
    active: setting("0,1,2,3,4", serverIdsReader),
  },
  FrontEnd: {
    port: setting("8001", portReader),
    request_timeout_ms: setting("5000", integerReader(1, 600_000)),
  },
  Raft: {
    tick_ms: setting("25", integerReader(1, 100)),
    heartbeat_ms: setting("75", integerReader(1, 100)),
    election_timeout_min_ms: setting("150", integerReader(1, 60_000)),
    election_timeout_max_ms: setting("300", integerReader(1, 60_000)),
    corrupt_check_ms: setting("300000", integerReader(0, 31_536_000_000)),
  },
  Limits: {
    max_key_bytes: setting("4096", integerReader(1, 65_536)),
    max_value_bytes: setting("1048576", integerReader(1, 4_194_304)),
    max_pending_proposals: setting("4096", integerReader(1, 1_000_000)),
    max_pending_bytes: setting("67108864", integerReader(1, 4_294_967_296)),
    quota_backend_bytes: setting("0", integerReader(0, Number.MAX_SAFE_INTEGER)),
    max_index_bytes: setting("0", integerReader(0, Number.MAX_SAFE_INTEGER)),
  },
  Snapshot: {
    entries: setting("100000", integerReader(1, 1_000_000_000)),
    bytes: setting("33554432", integerReader(1, 1_099_511_627_776)),
    keep_entries: setting("4096", integerReader(0, 1_000_000_000)),
    transfer_bytes_per_second: setting("268435456", integerReader(65_536, 1_099_511_627_776)),
  },
  History: {
    revisions: setting("2000000", integerReader(1, 1_000_000_000)),
    bytes: setting("8589934592", integerReader(1, 1_099_511_627_776)),
    auto_compaction_mode: setting("periodic", caseInsensitive(oneOf(COMPACTION_MODES))),
    auto_compaction_retention: setting("0", caseInsensitive(retentionValueReader)),
  },
  TLS: {
    cert: setting("", optionalPathReader),
    key: setting("", optionalPathReader),
    ca: setting("", optionalPathReader),
    client_auth: setting("true", booleanReader),
    peer_cert: setting("", optionalPathReader),
    peer_key: setting("", optionalPathReader),
    peer_ca: setting("", optionalPathReader),
    mode: setting("required", caseInsensitive(oneOf(["required", "optional"]))),
    insecure: setting("false", booleanReader),
    allow_weak_certificates: setting("false", booleanReader),
  },
  Auth: {
    token_lifetime_ms: setting("86400000", integerReader(1000, 31_536_000_000)),
  },
  Log: {
    level: setting("info", caseInsensitive(oneOf(LOG_LEVELS))),
    accounting: setting("true", booleanReader),
    slow_call_ms: setting("300", integerReader(1, 31_536_000_000)),
    slow_apply_ms: setting("100", integerReader(1, 31_536_000_000)),
  },
};

type ValuesOf<Section> = {
  readonly [Key in keyof Section]: Section[Key] extends Setting<infer T> ? T : never;
};

export type SettingValues = {
  readonly [Section in keyof typeof CONFIG_INI_SCHEMA]: ValuesOf<(typeof CONFIG_INI_SCHEMA)[Section]>;
};

/**
 * Returns the `given` settings, and the defaults of all others. `path` is used only in error messages.
 *
 * @throws RaftKvError "invalidArgument" for the first setting that is unknown or has a bad value.
 */
export function parseIniSettings(given: readonly IniSetting[], path: string): SettingValues {
  const sections = Object.entries(CONFIG_INI_SCHEMA).map(([section, keys]) => {
    const values = Object.entries(keys).map(([key, { default: defaultText, reader }]) => {
      const found = findSetting(given, section, key);
      const value = reader.read(found?.value ?? defaultText);
      if (value === null)
        throw invalidIniSettingError(path, found ?? { section, key, value: "" }, reader.expected);
      return [key, value];
    });
    return [section, Object.fromEntries(values)];
  });
  for (const found of given) rejectUnknownSetting(found, path);
  return Object.fromEntries(sections) as SettingValues;
}

/** Refuses a misspelled key. If it were ignored, the default would silently stay in effect. */
function rejectUnknownSetting(found: IniSetting, path: string): void {
  const keys = Object.entries(CONFIG_INI_SCHEMA).find(([section]) =>
    equalsIgnoringCase(section, found.section),
  )?.[1];
  if (keys === undefined) {
    const sections = Object.keys(CONFIG_INI_SCHEMA).map((section) => `[${section}]`);
    throw invalidIniSettingError(path, found, `a key in one of ${sections.join(", ")}`);
  }
  if (!Object.keys(keys).some((key) => equalsIgnoringCase(key, found.key))) {
    throw invalidIniSettingError(path, found, `one of the keys ${Object.keys(keys).join(", ")}`);
  }
}

function setting<T>(defaultText: string, reader: ValueReader<T>): Setting<T> {
  return { default: defaultText, reader };
}
