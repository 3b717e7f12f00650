/** The configuration of a process, from config.ini. */
import { readFile } from "node:fs/promises";
import { isIPv6 } from "node:net";
import { describeError, errnoOf, RaftKvError } from "../errors.ts";
import type { LogLevel } from "../observability/log-line.ts";
import { getBOMEncoding } from "../text-encoding.ts";
import { invalidIniSettingError, findSetting, parseIniText, type IniSetting } from "./ini-file.ts";
import { retentionOf, type AutoCompactionRetention } from "./retention.ts";
import { parseIniSettings, CONFIG_INI_SCHEMA, type SettingValues } from "./settings.ts";
import { tlsConfigOf, type TlsConfig } from "./tls.ts";

export interface Config {
  /** Where servers are reached: an IP address or "localhost". */
  readonly baseAddress: string;
  /** The port of server 0. Server i has `basePort + i`. */
  readonly basePort: number;
  /** The directory for persistent state, either absolute or relative to the working directory. */
  readonly stateDirectory: string;
  /** The ids of the servers that a frontend looks for if it finds no record of a cluster on disk. */
  readonly seedServerIds: readonly number[];
  readonly raft: RaftTimingSettings;
  readonly limits: WriteLimits;
  readonly snapshot: SnapshotSettings;
  readonly history: MvccHistoryLimits;
  /** Auto-compaction as in etcd. If set, it overrides `history`. */
  readonly retention: AutoCompactionRetention | null;
  readonly space: {
    /** The size of the store, including old revisions, at which the NOSPACE alarm is raised; null for no quota. */
    readonly quotaBytes: number | null;
    /** The memory limit of the key index. If null, it is derived from the machine's memory. */
    readonly maxIndexBytes: number | null;
  };
  readonly frontEnd: {
    readonly port: number;
    /** The time limit of a call whose caller set no deadline. */
    readonly requestTimeoutMs: number;
  };
  readonly tls: TlsConfig;
  /** How often the members compare their states to detect corruption. 0 disables the check. */
  readonly corruptionCheckIntervalMs: number;
  readonly tokenLifetimeMs: number;
  readonly logLevel: LogLevel;
  /** Whether a member keeps usage statistics for each client and each key prefix. */
  readonly tracksUsageStatistics: boolean;
  /**
   * A call is logged as slow if it takes at least `callMs`, not counting waits for rate limits, or if it spends at
   * least `applyMs` in the store.
   */
  readonly slowCallThresholds: { readonly callMs: number; readonly applyMs: number };
}

/** heartbeat + tick < electionTimeoutMin < electionTimeoutMax, and all are multiples of the tick. */
interface RaftTimingSettings {
  readonly tickMs: number;
  readonly heartbeatMs: number;
  readonly electionTimeoutMinMs: number;
  readonly electionTimeoutMaxMs: number;
}

export interface WriteLimits {
  readonly maxKeyBytes: number;
  readonly maxValueBytes: number;
  /** Limits on the number and the total size of the writes that a leader has accepted but not yet committed. */
  readonly maxPendingProposals: number;
  readonly maxPendingBytes: number;
}

/** Limits on the MVCC history. Above them, the leader compacts the oldest revisions. */
export interface MvccHistoryLimits {
  readonly revisions: number;
  readonly bytes: number;
}

export interface SnapshotSettings {
  /** A snapshot is due after this many log entries. */
  readonly entries: number;
  /** A snapshot is triggered when the log's size reaches max(`bytes`, half the size of the last snapshot). */
  readonly bytes: number;
  /** How many entries stay in the log although a snapshot covers them, so that a slow follower can catch up from the log. */
  readonly keepEntries: number;
  /**
   * Whether an idle server still retains `keepEntries` log entries. If false, it may discard its whole log. True if
   * `keep_entries` is above its default, which shows that the operator wants a long log.
   */
  readonly keepsEntriesWhenIdle: boolean;
  /** The limit for sending snapshots, to all followers together. */
  readonly transferBytesPerSecond: number;
}

const DEFAULT_CONFIG_PATH = "config.ini";

/** A generous estimate of the memory that a queued write needs besides its key and value. */
const PENDING_WRITE_OVERHEAD_BYTES = 1024;

/**
 * Loads the configuration from `path`. If `path` is null, reads config.ini in the working directory, and uses the
 * defaults if that file is missing.
 *
 * @throws RaftKvError "io" if the file cannot be read, or "invalidArgument" if it is invalid.
 */
export async function loadConfig(path: string | null): Promise<Config> {
  return parseConfig(await readConfigFile(path), path ?? DEFAULT_CONFIG_PATH);
}

/**
 * Returns the frontend port to which CLI commands connect. A file named config.ini may belong to another program, and
 * its settings must not make the command fail. So only the [FrontEnd] section is parsed.
 *
 * @throws RaftKvError "invalidArgument" if the section is malformed. Falling back to the default port could reach the
 * wrong cluster.
 */
export async function loadFrontendPort(): Promise<number> {
  const text = sectionText(await readConfigFile(null).catch(() => ""), "FrontEnd");
  return parseIniSettings(parseIniText(text, DEFAULT_CONFIG_PATH), DEFAULT_CONFIG_PATH).FrontEnd.port;
}

/** Resolves to whether the working directory has a config.ini that says where a cluster is, and is not another program's. */
export async function hasOwnConfigFile(): Promise<boolean> {
  const text = await readConfigFile(null).catch(() => "");
  const location = /^\s*(?:base_address|base_port|persistent_state_path)\s*[=:]/im;
  if (location.test(sectionText(text, "Global|Servers"))) return true;
  // Many programs have a section [frontend] with a port. It is ours only if a frontend could start with the file.
  if (sectionText(text, "FrontEnd") === "") return false;
  return loadConfig(null).then(
    () => true,
    () => false,
  );
}

/** Returns the sections whose names match the regular expression `names`, with their headers. */
function sectionText(text: string, names: string): string {
  const header = new RegExp(String.raw`^\s*\[\s*(?:${names})\s*\]`, "i");
  return text
    .split(/^(?=[ \t]*\[)/m)
    .filter((section) => header.test(section))
    .join("");
}

async function readConfigFile(path: string | null): Promise<string> {
  const name = path ?? DEFAULT_CONFIG_PATH;
  let bytes: Uint8Array;
  try {
    bytes = await readFile(name);
  } catch (cause) {
    const isAbsent = errnoOf(cause) === "ENOENT";
    if (isAbsent && path === null) return "";
    const what = isAbsent ? "there is no such file" : `cannot be read: ${describeError(cause)}`;
    throw new RaftKvError("io", `${name}: ${what}`, { cause });
  }
  return decodeText(bytes, name);
}

export function defaultConfig(): Config {
  return parseConfig("", DEFAULT_CONFIG_PATH);
}

/**
 * Returns the configuration that the text of a config.ini describes. `path` is used only in error messages.
 *
 * @throws RaftKvError "invalidArgument": one line with the file, section, key, value and what was expected.
 */
export function parseConfig(text: string, path: string): Config {
  const iniSettings = parseIniText(text, path);
  const values = parseIniSettings(iniSettings, path);
  checkPorts(values, iniSettings, path);
  return configFromSettings(values, path);
}

/** Returns where server `id` is reached, as gRPC writes it: "127.0.0.1:9001", "[::1]:9001". */
export function serverAddress(config: Config, id: number): string {
  const host = LOOPBACK_BY_WILDCARD_HOST[config.baseAddress] ?? config.baseAddress;
  return `${isIPv6(host) ? `[${host}]` : host}:${serverPort(config, id)}`;
}

/** Maps wildcard listen addresses to loopback for dialing, because no certificate is valid for 0.0.0.0. */
const LOOPBACK_BY_WILDCARD_HOST: Readonly<Record<string, string>> = { "0.0.0.0": "127.0.0.1", "::": "::1" };

/** Returns the port of server `id`. The result is not validated, and exceeds 65,535 if the id is too high. */
export function serverPort(config: Config, id: number): number {
  return config.basePort + id;
}

function decodeText(bytes: Uint8Array, path: string): string {
  try {
    return new TextDecoder(getBOMEncoding(bytes) ?? "utf-8", { fatal: true }).decode(bytes);
  } catch (cause) {
    throw new RaftKvError("invalidArgument", `${path}: is not UTF-8 text`, { cause });
  }
}

function configFromSettings(values: SettingValues, path: string): Config {
  checkRaftTimeouts(values, path);
  checkLargestWriteFitsInQueue(values, path);
  const { Global, Servers, FrontEnd, Raft, Limits, Snapshot, History, Auth, Log } = values;
  return {
    baseAddress: Global.base_address,
    basePort: Servers.base_port,
    stateDirectory: Servers.persistent_state_path,
    seedServerIds: Servers.active,
    raft: {
      tickMs: Raft.tick_ms,
      heartbeatMs: Raft.heartbeat_ms,
      electionTimeoutMinMs: Raft.election_timeout_min_ms,
      electionTimeoutMaxMs: Raft.election_timeout_max_ms,
    },
    limits: {
      maxKeyBytes: Limits.max_key_bytes,
      maxValueBytes: Limits.max_value_bytes,
      maxPendingProposals: Limits.max_pending_proposals,
      maxPendingBytes: Limits.max_pending_bytes,
    },
    snapshot: {
      entries: Snapshot.entries,
      bytes: Snapshot.bytes,
      keepEntries: Snapshot.keep_entries,
      keepsEntriesWhenIdle: Snapshot.keep_entries > Number(CONFIG_INI_SCHEMA.Snapshot.keep_entries.default),
      transferBytesPerSecond: Snapshot.transfer_bytes_per_second,
    },
    history: { revisions: History.revisions, bytes: History.bytes },
    retention: retentionOf(History.auto_compaction_mode, History.auto_compaction_retention),
    space: { quotaBytes: Limits.quota_backend_bytes || null, maxIndexBytes: Limits.max_index_bytes || null },
    frontEnd: { port: FrontEnd.port, requestTimeoutMs: FrontEnd.request_timeout_ms },
    tls: tlsConfigOf(values, path),
    corruptionCheckIntervalMs: Raft.corrupt_check_ms,
    tokenLifetimeMs: Auth.token_lifetime_ms,
    logLevel: Log.level,
    tracksUsageStatistics: Log.accounting,
    slowCallThresholds: { callMs: Log.slow_call_ms, applyMs: Log.slow_apply_ms },
  };
}

/** Checks that every active server has a port, and that no port is used twice. */
function checkPorts(
  { Servers, FrontEnd }: SettingValues,
  iniSettings: readonly IniSetting[],
  path: string,
): void {
  const { base_port: basePort, base_source_port: sourcePort, active } = Servers;
  const refuse = (key: string, value: number, expected: string): never => {
    throw invalidIniSettingError(path, { section: "Servers", key, value: String(value) }, expected);
  };
  const highest = 65_535 - Math.max(...active);
  if (basePort > highest) {
    refuse(
      "base_port",
      basePort,
      `at most ${highest}, so that every id in active (${active.join(",")}) has a port`,
    );
  }
  const serverPorts = new Set([basePort, ...active.map((id) => basePort + id)]);
  if (serverPorts.has(FrontEnd.port)) {
    refuse(
      "base_port",
      basePort,
      `a port that leaves ${FrontEnd.port} to the frontend: server i has base_port + i`,
    );
  }
  // Check `base_source_port` only if config.ini sets it. A collision with its default value is harmless, because RaftKV
  // never opens that port.
  if (findSetting(iniSettings, "Servers", "base_source_port") === null) return;
  if (serverPorts.has(sourcePort) || sourcePort === FrontEnd.port) {
    refuse("base_source_port", sourcePort, "a port that neither the frontend nor an active server has");
  }
}

function checkRaftTimeouts({ Raft }: SettingValues, path: string): void {
  const check = (fits: boolean, key: keyof typeof Raft, expected: string): void => {
    if (!fits)
      throw invalidIniSettingError(path, { section: "Raft", key, value: String(Raft[key]) }, expected);
  };
  for (const key of ["heartbeat_ms", "election_timeout_min_ms", "election_timeout_max_ms"] as const) {
    check(Raft[key] % Raft.tick_ms === 0, key, `a multiple of tick_ms, ${Raft.tick_ms}`);
  }
  const { election_timeout_min_ms: min, election_timeout_max_ms: max } = Raft;
  // An election timer that starts just before a tick expires almost one tick early. Even then, it must outlast the
  // heartbeat interval.
  const shortest = Raft.heartbeat_ms + Raft.tick_ms;
  check(min > shortest, "election_timeout_min_ms", `more than heartbeat_ms + tick_ms, ${shortest}`);
  check(min < max, "election_timeout_min_ms", `less than election_timeout_max_ms, ${max}`);
}

/** Checks that the largest write fits into an empty queue: otherwise it could never be served. */
function checkLargestWriteFitsInQueue({ Limits }: SettingValues, path: string): void {
  const least = Limits.max_key_bytes + Limits.max_value_bytes + PENDING_WRITE_OVERHEAD_BYTES;
  if (Limits.max_pending_bytes >= least) return;
  const setting = { section: "Limits", key: "max_pending_bytes", value: String(Limits.max_pending_bytes) };
  throw invalidIniSettingError(
    path,
    setting,
    `at least ${least}: max_key_bytes + max_value_bytes + ${PENDING_WRITE_OVERHEAD_BYTES}`,
  );
}
