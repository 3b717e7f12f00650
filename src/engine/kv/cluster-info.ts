/**
 * The replicated metadata of a cluster that is not part of the Raft configuration: member names and URLs, alarms,
 * quotas and rate limits, backup archives, the cluster version, and the standby state.
 */
import type { ByteString } from "../../base/byte-string.ts";
import { FIRST_CLUSTER_VERSION, MIN_SERVING_CLUSTER_VERSION } from "./cluster-version.ts";
import {
  LIMIT_KINDS,
  isWellFormedLimit,
  isWellFormedLimitSubject,
  withLimitSetOrRemoved,
  type UsageLimit,
  type LimitSubject,
} from "./limits.ts";
import { isWellFormedStandbyState, type StandbyState } from "./standby/standby-step.ts";

export interface MemberAttributes {
  /** The name is empty until a newly added member has started. */
  readonly name: ByteString;
  readonly peerUrls: readonly ByteString[];
  readonly clientUrls: readonly ByteString[];
  /** Whether the member stays a non-voter after it has caught up. */
  readonly isLearner: boolean;
  /**
   * Whether the member added itself with --auto-join. If so, a leader that also runs with --auto-join promotes the
   * member to a voter.
   */
  readonly isSelfJoined?: boolean;
}

export interface Alarm {
  /** The member id in etcd's API, as a decimal string because it has 64 bits. */
  readonly member: string;
  /** A value of etcd's AlarmType. */
  readonly type: number;
  /** Whether the alarm was raised by the corruption check rather than by an operator. The check also clears such alarms. */
  readonly isAutomatic?: boolean;
  /**
   * The log index at which the member's state hash differed from the majority's, and the majority's hash there. If an
   * automatic alarm lacks this field, it was raised because the member's log diverged from the cluster's.
   */
  readonly majority?: { readonly index: number; readonly hash: string };
  /**
   * Whether the alarm is a fence that only "raftkv follow" may lift (rule Y9). Members read this field before they
   * propose a change, never when they apply one. Release 0.8 stores it without reading it, so it needs no cluster version.
   */
  readonly isProtectedFence?: boolean;
}

/** The type of alarm that refuses puts and new leases. */
export const NO_SPACE_ALARM = 1;

/** The type of alarm for data that may be wrong. */
export const CORRUPT_ALARM = 2;

/** The sentinel member id of an alarm for the whole cluster, used when the faulty member is unknown. */
export const UNKNOWN_MEMBER_ID = "0";

/** A change of the ClusterInfo. Changes are rare, so the log and snapshots store them as JSON. */
export type ClusterInfoChange =
  /** Sets some attributes of server `id`, and keeps the others. */
  | { readonly kind: "member"; readonly id: number; readonly attributes: Partial<MemberAttributes> }
  | { readonly kind: "alarm"; readonly alarm: Alarm; readonly isActive: boolean }
  /** Sets or replaces the quota or rate limit of a key prefix or user. */
  | { readonly kind: "limit"; readonly limit: UsageLimit }
  | { readonly kind: "noLimit"; readonly subject: LimitSubject }
  /** Registers or unregisters a backup archive. Needs cluster version 4. */
  | { readonly kind: "archive"; readonly name: string; readonly isExpected: boolean }
  /** Sets the standby state. Only snapshots contain this kind of change: log entries use a UpdateStandbyCommand instead. */
  | { readonly kind: "standby"; readonly standby: StandbyState }
  | { readonly kind: "version"; readonly version: number };

/** The replicated settings. `DECLARATIONS` has a row for each. */
export interface ClusterSettings {
  /** The cluster version (cluster-version.ts). */
  readonly version: number;
  /** Member attributes by server id. Removed members stay, so that their ids are not reused. */
  readonly members: ReadonlyMap<number, Partial<MemberAttributes>>;
  readonly alarms: readonly Alarm[];
  /** The quotas and rate limits. The array is replaced only when one changes, so callers can compare it by identity. */
  readonly limits: readonly UsageLimit[];
  /**
   * The archives that a backup agent must keep up to date. Each name is a byte string in UTF-8. The array is replaced
   * only on a change.
   */
  readonly archives: readonly string[];
  /** The standby state, or null if the cluster has never been a standby. */
  readonly standby: StandbyState | null;
}

/** The ways in which a new cluster begins with the state of another: from a backup, from a survivor, or from etcd's files. */
export type Recovery = "restore" | "force" | "conversion";

/** The places of settings in the state's hash (state/state-hash.ts). Only the hash without keys has the first. */
export type PlaceInHash = "insteadOfKeys" | "afterKeys" | "afterUsers";

interface SettingDeclaration<T> {
  readonly initial: T;
  /** Returns the changes that lead from `initial` to `value`. Snapshots store these. */
  readonly encode: (value: T) => readonly ClusterInfoChange[];
  /** Members of different releases compare their hashes, so a new setting must have no items while it is `initial`. */
  readonly hash: {
    readonly place: PlaceInHash;
    readonly itemsOf: (value: T) => readonly (readonly unknown[])[];
  } | null;
  /** A recovery that a setting does not survive resets it to `initial`. */
  readonly survives: Readonly<Record<Recovery, boolean>>;
}

/** The order of the rows is part of the snapshots and of the hash. Add new rows at the end. */
const DECLARATIONS: { readonly [Name in keyof ClusterSettings]: SettingDeclaration<ClusterSettings[Name]> } =
  {
    version: {
      initial: FIRST_CLUSTER_VERSION,
      encode: (version) => (version > FIRST_CLUSTER_VERSION ? [{ kind: "version", version }] : []),
      hash: null,
      survives: { restore: true, force: true, conversion: true },
    },
    members: {
      initial: new Map(),
      encode: (members) => Array.from(members, ([id, attributes]) => ({ kind: "member", id, attributes })),
      hash: null,
      survives: { restore: false, force: true, conversion: false },
    },
    alarms: {
      initial: [],
      encode: (alarms) => alarms.map((alarm) => ({ kind: "alarm", alarm, isActive: true })),
      hash: {
        place: "insteadOfKeys",
        itemsOf: (alarms) => [alarms.map(({ member, type }) => `${member} ${type}`).toSorted()],
      },
      survives: { restore: false, force: false, conversion: false },
    },
    limits: {
      initial: [],
      encode: (limits) => limits.map((limit) => ({ kind: "limit", limit })),
      hash: {
        place: "afterUsers",
        itemsOf: (limits) =>
          limits.map((limit) => [
            "limit",
            limit.scope,
            limit.name,
            limit.isDryRun,
            ...LIMIT_KINDS.map((measure) => limit[measure]),
          ]),
      },
      survives: { restore: true, force: true, conversion: true },
    },
    archives: {
      initial: [],
      encode: (archives) => archives.map((name) => ({ kind: "archive", name, isExpected: true })),
      hash: { place: "insteadOfKeys", itemsOf: (archives) => [archives] },
      survives: { restore: false, force: true, conversion: false },
    },
    standby: {
      initial: null,
      encode: (standby) => (standby === null ? [] : [{ kind: "standby", standby }]),
      hash: { place: "afterKeys", itemsOf: (standby) => (standby === null ? [] : [["standby", standby]]) },
      survives: { restore: false, force: true, conversion: false },
    },
  };

const SETTING_NAMES = Object.keys(DECLARATIONS) as (keyof ClusterSettings)[];

/** The replicated settings, and what follows from them. It is immutable, so a snapshot needs no copy. */
export interface ClusterInfo extends ClusterSettings {
  /** Whether the cluster is a standby now. If so, only the agent that copies the source may change keys, leases and users. */
  readonly isStandby: boolean;
  readonly hasOutOfSpaceAlarm: boolean;
  /** Whether a CORRUPT alarm blocks all changes of keys and leases. At cluster version 1 the alarm blocks nothing. */
  readonly isBlockedByCorruptAlarm: boolean;
}

/** Returns the info of a cluster without a past. A cluster that begins with another's state needs `clusterInfoAfter`. */
export function initialClusterInfo(version: number = FIRST_CLUSTER_VERSION): ClusterInfo {
  return clusterInfoOf(
    settingsFrom((name) => DECLARATIONS[name].initial),
    { version },
  );
}

/** Returns the settings of `former` that survive a recovery, with `replaced` in place of some. */
export function clusterInfoAfter(
  recovery: Recovery,
  former: ClusterSettings,
  replaced: Partial<ClusterSettings> = {},
): ClusterInfo {
  const surviving = settingsFrom((name) =>
    DECLARATIONS[name].survives[recovery] ? former[name] : DECLARATIONS[name].initial,
  );
  return clusterInfoOf({ ...surviving, version: clusterVersionAfterRecovery(surviving) }, replaced);
}

/** A recovery keeps the version of its data, so that it does not end the way back to the previous release (rule V6). */
export function clusterVersionAfterRecovery({ version }: Pick<ClusterSettings, "version">): number {
  return Math.max(MIN_SERVING_CLUSTER_VERSION, version);
}

export function withClusterInfoChange(info: ClusterInfo, change: ClusterInfoChange): ClusterInfo {
  return clusterInfoOf(info, settingChangedBy(info, change));
}

/** Returns changes that lead from an initial ClusterInfo to this one. */
export function encodeClusterInfo(info: ClusterSettings): readonly ClusterInfoChange[] {
  return SETTING_NAMES.flatMap(<Name extends keyof ClusterSettings>(name: Name) =>
    DECLARATIONS[name].encode(info[name]),
  );
}

export function hashItemsOfSettings(
  info: ClusterSettings,
  place: PlaceInHash,
): readonly (readonly unknown[])[] {
  return SETTING_NAMES.flatMap(<Name extends keyof ClusterSettings>(name: Name) => {
    const { hash } = DECLARATIONS[name];
    return hash?.place === place ? hash.itemsOf(info[name]) : [];
  });
}

function settingsFrom(
  valueOf: <Name extends keyof ClusterSettings>(name: Name) => ClusterSettings[Name],
): ClusterSettings {
  return Object.fromEntries(SETTING_NAMES.map((name) => [name, valueOf(name)])) as unknown as ClusterSettings;
}

function clusterInfoOf(base: ClusterSettings, replaced: Partial<ClusterSettings>): ClusterInfo {
  const settings = { ...base, ...replaced };
  const { version, alarms, standby } = settings;
  return {
    ...settings,
    isStandby: standby !== null && !standby.isOpen,
    hasOutOfSpaceAlarm: alarms.some(({ type }) => type === NO_SPACE_ALARM),
    isBlockedByCorruptAlarm: version >= 2 && alarms.some(isClusterWideCorruption),
  };
}

function settingChangedBy(
  { version, members, alarms, limits, archives }: ClusterSettings,
  change: ClusterInfoChange,
): Partial<ClusterSettings> {
  switch (change.kind) {
    case "version":
      return { version: Math.max(version, change.version) };
    case "member":
      return {
        members: new Map(members).set(change.id, { ...members.get(change.id), ...change.attributes }),
      };
    case "alarm":
      return {
        alarms: alarms
          .filter((alarm) => !isSameAlarm(alarm, change.alarm))
          .concat(change.isActive ? change.alarm : []),
      };
    case "limit":
      return { limits: withLimitSetOrRemoved(limits, change.limit, change.limit) };
    case "noLimit":
      return { limits: withLimitSetOrRemoved(limits, change.subject, null) };
    case "archive":
      return {
        archives: archives
          .filter((name) => name !== change.name)
          .concat(change.isExpected ? change.name : []),
      };
    case "standby":
      return { standby: change.standby };
  }
}

/**
 * Returns whether an alarm blocks writes in the whole cluster. Every CORRUPT alarm does, unless the corruption check
 * raised it for a specific member. In that case, only that member stops.
 */
function isClusterWideCorruption({ type, member, isAutomatic }: Alarm): boolean {
  return type === CORRUPT_ALARM && (isAutomatic !== true || member === UNKNOWN_MEMBER_ID);
}

export function isSameAlarm(left: Alarm, right: Alarm): boolean {
  return left.member === right.member && left.type === right.type;
}

/** Parses a change from JSON. Returns null if it is malformed. */
export function parseClusterInfoChange(text: string): ClusterInfoChange | null {
  try {
    const change: ClusterInfoChange = JSON.parse(text);
    return isValidClusterInfoChange(change) ? change : null;
  } catch {
    return null;
  }
}

/** Validates parsed JSON. A missing nested object causes a TypeError, which the caller must treat like a result of false. */
function isValidClusterInfoChange(change: ClusterInfoChange): boolean {
  if (change.kind === "version")
    return Number.isSafeInteger(change.version) && change.version > FIRST_CLUSTER_VERSION;
  if (change.kind === "standby") return isWellFormedStandbyState(change.standby);
  if (change.kind === "limit") return isWellFormedLimit(change.limit);
  if (change.kind === "noLimit") return isWellFormedLimitSubject(change.subject);
  if (change.kind === "archive")
    return typeof change.name === "string" && typeof change.isExpected === "boolean";
  if (change.kind === "alarm") {
    const { member, type } = change.alarm;
    const isMember = typeof member === "string" && /^\d{1,20}$/.test(member);
    return isMember && Number.isSafeInteger(type) && typeof change.isActive === "boolean";
  }
  const { name = "", peerUrls = [], clientUrls = [], isLearner = false } = change.attributes;
  const hasTexts = [[name], peerUrls, clientUrls].every(
    (texts) => Array.isArray(texts) && texts.every((text) => typeof text === "string"),
  );
  return (
    change.kind === "member" && Number.isSafeInteger(change.id) && hasTexts && typeof isLearner === "boolean"
  );
}
