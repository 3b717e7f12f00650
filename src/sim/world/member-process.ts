/**
 * The options with which `startMember` runs on a `SimServer`. The member is the production code. These options only
 * make its sizes and times small, and put the checks and the message faults around its engine.
 */
import { defaultConfig, type Config } from "../../base/config/config.ts";
import type { Clock } from "../../base/clock.ts";
import type { Random } from "../../base/random.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ManualMembershipIntent } from "../../server/lifecycle/model/intent.ts";
import type { ServerOptionsWithoutId } from "../../server/options.ts";
import type { OperatingSystem } from "../../server/system.ts";
import { TOKEN_LIFETIME_MS } from "../model/rights.ts";
import { STATE_DIRECTORY, type SimDisk } from "./disk.ts";
import { addressOfServer } from "./network.ts";
import type { HostProcess } from "./os/host-process.ts";
import { givenSecretPath, simulatedServerOptions } from "./os/system.ts";
import { supportedVersionOf } from "./upgrade.ts";

/** The possible sizes of a watch response. Most are small, so that lagging watches need several messages and fragments. */
const WATCH_RESPONSE_BYTES_CHOICES = [100, 100, 3000] as const;
/** The interval of watch progress notifications, short enough that most simulated connections get one. */
const WATCH_PROGRESS_INTERVAL_MS = 100;
/** The longest simulated delay between two runs of the task queue. */
const MAX_TURN_DELAY_US = 2000;
/**
 * The longest simulated duration of a task. It exceeds the time that `FairScheduler` may run before yielding, so some tasks
 * force a yield.
 */
const MAX_TASK_DURATION_MS = 10;

/** The settings of `config.ini` for simulated members and frontends. */
export const SIMULATED_CONFIG: Config = { ...defaultConfig(), tokenLifetimeMs: TOKEN_LIFETIME_MS };

/** The parts of `SimServer` that the options depend on. */
interface MemberMachine {
  readonly id: MemberId;
  readonly address: string;
  readonly disk: SimDisk;
  readonly diskReserveUnitBytes: number | null;
  readonly taskTurnUs: number | null;
}

export interface MemberStart extends Pick<OperatingSystem, "createEngine" | "nowEpochMs"> {
  readonly process: HostProcess;
  readonly howToCreateFiles: ManualMembershipIntent["howToCreateFiles"];
  readonly stop: AbortSignal;
}

export function memberOptions(server: MemberMachine, start: MemberStart): ServerOptionsWithoutId {
  const { process, howToCreateFiles, stop, createEngine, nowEpochMs } = start;
  const { random, settings } = process.network.environment;
  const { id, disk, diskReserveUnitBytes } = server;
  const fs = disk.mount(process);
  const storage = { createFileSystem: () => fs, freeBytes: () => disk.freeBytes };
  const simulated = simulatedServerOptions(process, storage, null);
  const otherIds = Array.from({ length: settings.servers + settings.spares }, (_, each): MemberId => each);
  return {
    ...simulated,
    config: SIMULATED_CONFIG,
    clusterSecretPath: givenSecretPath(settings),
    stateDirectory: STATE_DIRECTORY,
    peerAddressesFromFlags: otherIds.filter((each) => each !== id).map(addressOfServer),
    intent: {
      kind: "manual",
      id,
      ownAddresses: [server.address],
      howToCreateFiles,
      rejoinsIfListedByCluster: false,
      forceNewCluster: null,
    },
    allowsAnonymousAdmin: true,
    watchProgressIntervalMs: WATCH_PROGRESS_INTERVAL_MS,
    stop,
    system: {
      ...simulated.system,
      createEngine,
      nowEpochMs,
      // A member keeps no reserve on a disk of unknown size.
      diskSize: async () =>
        diskReserveUnitBytes === null ? null : { totalBytes: disk.capacityBytes, freeBytes: disk.freeBytes },
      tuning: {
        reserveUnitBytes: diskReserveUnitBytes ?? undefined,
        maxLogFileBytes: Math.min(settings.maxSegmentBytes, (diskReserveUnitBytes ?? Infinity) / 4),
        maxSupportedClusterVersion: () => supportedVersionOf(id, process.network.environment),
        callQueueClock: settings.rangeClients > 0 ? clockWithCpuCost(server, process, random) : undefined,
        etcdServices: {
          leaseTimeSource: acceleratedClock(process, settings.leaseSpeed),
          watchSliceBytes: random.pick(WATCH_RESPONSE_BYTES_CHOICES),
        },
      },
    },
  };
}

/**
 * Returns a clock that advances whenever it is read, to simulate CPU time. Work otherwise takes no virtual time, so the
 * task queue would finish every long read without yielding.
 */
function clockWithCpuCost(server: MemberMachine, process: HostProcess, random: Random): Clock {
  let cpuMs = 0;
  return {
    nowMs() {
      cpuMs +=
        server.taskTurnUs === null ? random.intSkewedToMin(0, MAX_TASK_DURATION_MS) : MAX_TASK_DURATION_MS;
      return process.nowMs() + cpuMs;
    },
    setTimer: (delayMs, action) => process.setTimer(delayMs, action),
    defer: (action) =>
      process.scheduleIoCallback(server.taskTurnUs ?? random.intSkewedToMin(1, MAX_TURN_DELAY_US), action),
  };
}

function acceleratedClock(clock: Clock, speed: number): Clock {
  return {
    nowMs: () => speed * clock.nowMs(),
    setTimer: (delayMs, action) => clock.setTimer(delayMs / speed, action),
    defer: (action) => clock.defer(action),
  };
}
