/** Names of objects without content, for the code that decides by a listing. Entry N has the revision N and the second N. */
import { buildArchiveCatalogue, type ArchivedHistory } from "../../../src/backup/archive/catalogue.ts";
import type { RestoreTargetPoint } from "../../../src/backup/archive/choice.ts";
import {
  formatObjectName,
  type ParsedBaseSnapshotName,
  type ParsedStateHashName,
  type ParsedLogObjectName,
  type ParsedObjectName,
  type ParsedOriginMarkerName,
  type ParsedIdleMarkerName,
  type LineageAndKeyCount,
} from "../../../src/backup/archive/layout.ts";
import { requireDefined } from "../../../src/base/assert.ts";

/** Returns the time of a second of the samples. 0 stays "unknown". */
export function secondMs(second: number): number {
  return second && Date.UTC(2026, 2, 1, 14, 0, second);
}

export function atSecond(second: number): RestoreTargetPoint {
  return { kind: "time", timeMs: secondMs(second) };
}

export function atWaypoint(waypoint: number, keys: number = 1): { readonly trace: LineageAndKeyCount } {
  return { trace: { keyCount: keys, runningLogChecksum: 1, lastSampleChecksum: waypoint } };
}

export function baseName(index: number, rest: Partial<ParsedBaseSnapshotName> = {}): ParsedBaseSnapshotName {
  return {
    kind: "base",
    clusterId: "a",
    index,
    revision: index,
    timeMs: secondMs(index),
    checksum: "0",
    ...rest,
  };
}

export function logName(
  firstIndex: number,
  index: number,
  rest: Partial<ParsedLogObjectName> = {},
): ParsedLogObjectName {
  const times = { firstTimeMs: secondMs(firstIndex), timeMs: secondMs(index) };
  return { kind: "log", clusterId: "a", firstIndex, index, revision: index, ...times, ...rest };
}

export function hashName(index: number): ParsedStateHashName {
  return { kind: "hash", clusterId: "a", index };
}

export function quietName(index: number, second: number = index): ParsedIdleMarkerName {
  return { kind: "quiet", clusterId: "a", index, timeMs: secondMs(second) };
}

/** Cluster "b" has parted from "a", and was first seen at the second 30. */
export function originName(
  index: number,
  parentIndex: number,
  rest: Partial<ParsedOriginMarkerName> = {},
): ParsedOriginMarkerName {
  return {
    kind: "origin",
    clusterId: "b",
    index,
    parent: "a",
    parentLastIndex: parentIndex,
    timeMs: secondMs(30),
    ...rest,
  };
}

/** All objects have 10 bytes, and were stored at the second 90. */
export function historiesOf(...names: readonly ParsedObjectName[]): readonly ArchivedHistory[] {
  return buildArchiveCatalogue(
    names.map((each) => ({ name: formatObjectName(each), size: 10, modifiedMs: secondMs(90) })),
  );
}

export function historyOf(...names: readonly ParsedObjectName[]): ArchivedHistory {
  return requireDefined(historiesOf(...names)[0], "there is a name");
}
