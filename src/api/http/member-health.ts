/** Collects a member's health state for status replies and health probes. */
import { CORRUPT_ALARM } from "../../engine/kv/cluster-info.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import type { StoreCapacity } from "../../engine/node/maintenance/capacity.ts";
import { alarmMemberId } from "../../engine/node/checks/corruption-alarms.ts";
import { pause, raceTimer, type Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import type { RepairTracker } from "../../engine/node/repair/repairs.ts";
import { serverProblems, type ServerHealth } from "../../health/problems.ts";
import { FAR_BEHIND_ERROR_TEXT } from "../../net/wire/etcd-errors.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import type { HealthSource } from "./probes.ts";
import { standbyState } from "../native/standby-service.ts";

/** How long an HTTP health check retries its linearizable read, so that a leader change does not fail the check. */
const LINEARIZABLE_READ_TIMEOUT_MS = 5000;
const READ_RETRY_DELAY_MS = 50;

/**
 * How long after a standby's takeover the health report mentions it. During this period, `raftkv check` also polls the
 * former source cluster. The period is limited because that poll is slow once the source's machines are gone.
 */
const RECENT_TAKEOVER_WINDOW_MS = 7 * 24 * 3_600_000;

const TIMEOUT_MESSAGE = "etcdserver: request timed out";

export function collectServerHealth(
  node: Node,
  machine: StateReader,
  capacity: StoreCapacity,
  repairs: RepairTracker | null = null,
  timeOfDayMs: number = 0,
): ServerHealth {
  const { clusterInfo } = machine;
  const standby = standbyState(machine, timeOfDayMs);
  const { id, leaderId, diskFull, abstains, configuration } = node.status();
  const outvoted = clusterInfo.alarms.filter(
    ({ type, isAutomatic }) => type === CORRUPT_ALARM && isAutomatic,
  );
  const forked = configuration.filter(
    (each) =>
      node.divergenceGuard.recentlySawDivergedLogOf(each.id) ||
      outvoted.some(({ member, majority }) => member === alarmMemberId(each.id) && majority === undefined),
  );
  return {
    id,
    ...(leaderId === null ? {} : { leaderId }),
    diskFull,
    ...(node.health.stallCause === null ? {} : { stall: node.health.stallCause }),
    abstains,
    alarms: [
      ...(clusterInfo.hasOutOfSpaceAlarm ? ["NOSPACE"] : []),
      ...(clusterInfo.isBlockedByCorruptAlarm ? ["CORRUPT"] : []),
    ],
    diverged: configuration.filter((each) =>
      outvoted.some(({ member }) => member === alarmMemberId(each.id)),
    ),
    forked,
    ...(standby === null ? {} : standbyFields(standby)),
    ...(node.health.isDiskNearlyFull ? { diskShort: true } : {}),
    ...(capacity.reasonToRefuseNewKeys === null ? {} : { indexFull: true }),
    ...(node.health.damagedValueCount === 0 ? {} : { damagedValues: node.health.damagedValueCount }),
    ...(repairs !== null && repairs.totalCount > 0
      ? { repairs: repairs.totalCount, diskFailing: repairs.indicatesFailingDisk }
      : {}),
  };
}

function standbyFields(standby: StandbyState): Pick<ServerHealth, "standby" | "takenOver"> {
  if (!standby.isOpen) return { standby };
  const isRecent = standby.timeMs - (standby.notes?.reportedMs ?? 0) < RECENT_TAKEOVER_WINDOW_MS;
  return isRecent || standby.awaitedRole ? { takenOver: standby } : {};
}

export function memberHealthSource(node: Node, health: () => ServerHealth, clock: Clock): HealthSource {
  const read = async (endMs: number): Promise<string | null> => {
    for (; clock.nowMs() < endMs; await pause(clock, READ_RETRY_DELAY_MS)) {
      if (node.followerLag.isFarBehind()) return `etcdserver: ${FAR_BEHIND_ERROR_TEXT}`;
      const { kind } = await node.awaitLinearizableRead();
      if (kind === "ready") return null;
      if (kind === "stopping") return "etcdserver: server stopped";
    }
    return TIMEOUT_MESSAGE;
  };
  return {
    problems: () => serverProblems(health()),
    read: () =>
      raceTimer(
        clock,
        LINEARIZABLE_READ_TIMEOUT_MS,
        () => read(clock.nowMs() + LINEARIZABLE_READ_TIMEOUT_MS),
        () => TIMEOUT_MESSAGE,
      ),
    isCatchingUpAfterStart: () => !node.hasCaughtUpAfterRestart,
    isLearner() {
      const { id, configuration } = node.status();
      // A server that has not been added yet counts as a learner, because it has no vote.
      return !configuration.some((member) => member.id === id && member.voter);
    },
  };
}
