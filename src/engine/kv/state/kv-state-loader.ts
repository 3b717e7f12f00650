import { AUTH_SECTIONS, AuthLoader } from "../auth/auth-sections.ts";
import { initialClusterInfo, withClusterInfoChange, parseClusterInfoChange } from "../cluster-info.ts";
import { MIN_VERSION_FOR_SEGMENTS } from "../cluster-version.ts";
import type { CommandRefusal } from "../commands/command.ts";
import type { Revision } from "../key-version.ts";
import { Format4KeyLoader } from "../legacy/format4-keys.ts";
import { isNonNegativeInteger, isInt64String, isInt64PairString, restoreStamps } from "./sections.ts";
import type { SegmentManifest } from "../store/segment-loader.ts";
import { RECORD_HEADER_BYTES, type SegmentInfo } from "../store/value-segment.ts";
import type { KvState } from "./kv-state.ts";
import { isRequestFingerprint, RetryWindow } from "../retries/retry-window.ts";
import { RevisionStore } from "../store/revision-store.ts";
import { decodeLineageFields, NO_LINEAGE } from "./lineage.ts";

/** The kinds of snapshot sections, in the order in which they follow the initial "retryCapacity" section. */
const SECTION_KINDS = [
  "revisions",
  "leases",
  "leaseTimes",
  "stamps",
  "keys",
  "changes",
  "history",
  "segments",
  "requests",
  "routedCalls",
  "sessions",
  "clusterInfo",
  "lineage",
  ...AUTH_SECTIONS,
] as const;

type SectionKind = (typeof SECTION_KINDS)[number];

/**
 * Builds the state machine's state from the sections of a snapshot (see kv-state.ts). Call `add` for each section in
 * order, then `finish`. Every section is validated, because any client that knows the protocol can send a snapshot.
 */
export class KvStateLoader {
  readonly #appliedIndex: number;
  readonly #store = new RevisionStore();
  readonly #authLoader = new AuthLoader();
  #clusterInfo = initialClusterInfo();
  #lineage = NO_LINEAGE;
  #storeRevision: Revision = 0;
  #compactedRevision: Revision = 0;
  /** Collects the keys of a format 4 snapshot. Null before the "revisions" section, and if the keys are in segments. */
  #format4KeyLoader: Format4KeyLoader | null = null;
  #segmentList: (SegmentManifest & { readonly segments: SegmentInfo[] }) | null = null;
  /** Null until the snapshot's "retryCapacity" section is loaded. */
  #retryWindow: RetryWindow | null = null;
  #currentSectionKind: SectionKind = "revisions";
  /**
   * The log index of the last retry record (a request or a routed call) that was loaded, to check that the indexes
   * ascend. It is reset when the kind of section changes.
   */
  #logIndexOfLastRetryRecord = 0;

  /** `appliedIndex`: the log index of the last entry that the state contains. */
  constructor(appliedIndex: number) {
    this.#appliedIndex = appliedIndex;
  }

  /** Loads a section. Returns an error message, or null on success. After an error the loader must not be used again. */
  loadSectionOrReturnError(section: string): string | null {
    const [name, content] = parseSection(section);
    if (this.#retryWindow === null) {
      if (name !== "retryCapacity" || !isNonNegativeInteger(content) || content === 0)
        return "the first section is wrong";
      this.#retryWindow = new RetryWindow(content);
      return null;
    }
    const kind = SECTION_KINDS.find((each) => each === name);
    if (kind === undefined || !Array.isArray(content)) return "not a section of a state";
    if (SECTION_KINDS.indexOf(kind) < SECTION_KINDS.indexOf(this.#currentSectionKind))
      return `section "${kind}" is out of order`;
    if (kind !== this.#currentSectionKind) this.#logIndexOfLastRetryRecord = 0;
    this.#currentSectionKind = kind;
    const isAscii = Buffer.byteLength(section) === section.length;
    const values = isAscii ? content : content.map(toCompactLatin1String);
    return this.#tryLoadSectionValues(kind, values, this.#retryWindow)
      ? null
      : `section "${kind}" has invalid content`;
  }

  /** The segments that the caller must load into the store after `finish`. Null if the snapshot contains its keys inline. */
  get segmentList(): SegmentManifest | null {
    return this.#segmentList;
  }

  /** Returns the loaded state, or null if the sections are incomplete or inconsistent. */
  finish(): KvState | null {
    if (this.#retryWindow === null || this.#storeRevision === 0) return null;
    if (this.#segmentList !== null && this.#clusterInfo.version < MIN_VERSION_FOR_SEGMENTS) return null;
    if (this.#format4KeyLoader?.tryPopulateStore(this.#store) === false) return null;
    if (this.#format4KeyLoader !== null && this.#lacksChangeAtCompactedRevision()) return null;
    const auth = this.#authLoader.finish();
    if (auth === null) return null;
    this.#store.setRevisionsAfterLoad(this.#storeRevision, this.#compactedRevision);
    return {
      appliedIndex: this.#appliedIndex,
      store: this.#store,
      retryWindow: this.#retryWindow,
      auth,
      clusterInfo: this.#clusterInfo,
      lineage: this.#lineage,
    };
  }

  #lacksChangeAtCompactedRevision(): boolean {
    return (
      this.#compactedRevision > 1 &&
      this.#store.history.revisionOfNthOldestChange(0) !== this.#compactedRevision
    );
  }

  #tryLoadSectionValues(kind: SectionKind, values: readonly unknown[], retries: RetryWindow): boolean {
    switch (kind) {
      case "revisions": {
        const [revision, compacted] = values;
        if (
          values.length !== 2 ||
          this.#storeRevision !== 0 ||
          !isNonNegativeInteger(revision) ||
          revision === 0
        )
          return false;
        if (!isNonNegativeInteger(compacted) || compacted > revision) return false;
        [this.#storeRevision, this.#compactedRevision] = [revision, compacted];
        this.#format4KeyLoader = new Format4KeyLoader(revision, compacted);
        return true;
      }
      case "leases":
        return groupsOf(2, values).every(([id, ttlSeconds]) => {
          return (
            isInt64String(id) &&
            isNonNegativeInteger(ttlSeconds) &&
            this.#store.leases.grant(BigInt(id), ttlSeconds)
          );
        });
      case "leaseTimes":
        return groupsOf(3, values).every(([id, grantIndex, remainingSeconds]) => {
          if (
            !isInt64String(id) ||
            !isNonNegativeInteger(grantIndex) ||
            !isNonNegativeInteger(remainingSeconds)
          )
            return false;
          return this.#store.leases.restoreSavedTtl({ id: BigInt(id), grantIndex, remainingSeconds });
        });
      case "stamps":
        return restoreStamps(this.#store.stamps, values);
      case "keys":
        return this.#format4KeyLoader?.addKeys(values) === true;
      case "changes":
        return this.#format4KeyLoader?.addChanges(values) === true;
      case "history": {
        const [historyStart] = values;
        if (
          this.#format4KeyLoader === null ||
          !isNonNegativeInteger(historyStart) ||
          historyStart > this.#storeRevision + 1
        )
          return false;
        [this.#format4KeyLoader, this.#segmentList] = [
          null,
          { oldestChangeRevision: historyStart, segments: [] },
        ];
        return true;
      }
      case "segments":
        return groupsOf(7, values).every((fields) => this.#addSegment(fields));
      case "requests":
        return groupsOf(3, values).every(([name, fingerprint, index]) => {
          if (!isInt64PairString(name) || !isRequestFingerprint(fingerprint)) return false;
          return (
            this.#checkRetryRecordOrder(index) &&
            retries.tryAddRequestFromSnapshot(name, { fingerprint, logIndex: index })
          );
        });
      case "routedCalls":
        return groupsOf(4, values).every(([name, index, revision, response]) => {
          if (!isInt64PairString(name) || !isNonNegativeInteger(revision) || typeof response !== "string")
            return false;
          const [routerId = 0, routerCall = 0] = name.split("/").map(Number);
          const answer =
            revision > 0 ? { revision, response } : response === "" ? null : parseRefusal(response);
          if (answer === undefined) return false;
          return (
            this.#checkRetryRecordOrder(index) &&
            retries.sessions.tryAddCallFromSnapshot({ routerId, routerCall, logIndex: index, answer })
          );
        });
      case "sessions":
        return groupsOf(3, values).every(([id, pending, forgotten]) => {
          if (!isInt64String(id) || !isNonNegativeInteger(pending) || !isNonNegativeInteger(forgotten))
            return false;
          return retries.sessions.tryAddSessionFromSnapshot(Number(id), {
            lowestPendingCall: pending,
            highestEvictedCall: forgotten,
          });
        });
      case "clusterInfo":
        return values.every((text) => {
          const change = typeof text === "string" ? parseClusterInfoChange(text) : null;
          if (change !== null) this.#clusterInfo = withClusterInfoChange(this.#clusterInfo, change);
          return change !== null;
        });
      case "lineage":
        this.#lineage =
          (values.every(isNonNegativeInteger) ? decodeLineageFields(values) : null) ?? NO_LINEAGE;
        return this.#lineage !== NO_LINEAGE;
      default:
        return this.#authLoader.add(kind, values);
    }
  }

  #addSegment(fields: readonly unknown[]): boolean {
    const [numbers, dead] = [fields.slice(0, 6).filter(isNonNegativeInteger), fields[6]];
    if (numbers.length < 6 || numbers.some((number) => number >= 2 ** 32) || typeof dead !== "string")
      return false;
    const [isBase = 0, records = 0, keysSize = 0, keysChecksum = 0, size = 0, checksum = 0] = numbers;
    if (records === 0 || records * RECORD_HEADER_BYTES > keysSize) return false;
    const keys = { size: keysSize, checksum: keysChecksum };
    const info = {
      predatesRetainedHistory: isBase === 1,
      recordCount: records,
      keys,
      values: { size, checksum },
      deadRecordBitmap: Buffer.from(dead, "base64"),
    };
    return this.#segmentList?.segments.push(info) !== undefined;
  }

  /** Checks that the log indexes of remembered calls strictly ascend, and do not exceed the applied index. */
  #checkRetryRecordOrder(index: unknown): index is number {
    if (
      !isNonNegativeInteger(index) ||
      index <= this.#logIndexOfLastRetryRecord ||
      index > this.#appliedIndex
    )
      return false;
    this.#logIndexOfLastRetryRecord = index;
    return true;
  }
}

/** The valid refusal reasons. A Record is used instead of a list, so that the compiler reports a missing reason. */
const ALL_COMMAND_REFUSAL_REASONS: Readonly<Record<CommandRefusal, true>> = {
  leaseNotFound: true,
  leaseExists: true,
  noSpace: true,
  corrupt: true,
  standby: true,
  notEmpty: true,
  superseded: true,
  misfit: true,
  keyNotFound: true,
  compacted: true,
  futureRevision: true,
  resultTooLarge: true,
  userExists: true,
  userNotFound: true,
  roleExists: true,
  roleNotFound: true,
  roleNotGranted: true,
  permissionNotGranted: true,
  rootUserMissing: true,
  rootRoleMissing: true,
  rootNeeded: true,
};

function parseRefusal(text: string): CommandRefusal | undefined {
  return Object.hasOwn(ALL_COMMAND_REFUSAL_REASONS, text) ? (text as CommandRefusal) : undefined;
}

/** Parses a section, a JSON object with one field, into its name and content. Returns an empty array if it is malformed. */
function parseSection(section: string): readonly unknown[] {
  try {
    const parsed: unknown = JSON.parse(section);
    const fields = typeof parsed === "object" && parsed !== null ? Object.entries(parsed) : [];
    return fields.length === 1 ? (fields[0] ?? []) : [];
  } catch {
    return [];
  }
}

/** Converts a string to one byte per character, to save memory. JSON.parse returns two-byte strings for non-ASCII input. */
function toCompactLatin1String(value: unknown): unknown {
  return typeof value === "string" ? Buffer.from(value, "latin1").toString("latin1") : value;
}

function groupsOf(size: number, values: readonly unknown[]): readonly (readonly unknown[])[] {
  return Array.from({ length: Math.ceil(values.length / size) }, (_, n) =>
    values.slice(n * size, (n + 1) * size),
  );
}
