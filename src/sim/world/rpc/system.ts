/** The simulated clock, disk, network and logger that the production startup code of a member runs on. */
import type { SecretProverAndVerifier } from "../../../auth/cluster-secret.ts";
import type { LogFields } from "../../../base/observability/log-line.ts";
import { KvStateMachine } from "../../../engine/kv/state-machine.ts";
import { FairScheduler } from "../../../net/grpc/server/turn-queue.ts";
import { createEngine } from "../../../server/engine.ts";
import type { PeerUrlSelector } from "../../../net/peer-urls.ts";
import { DEFAULT_OPTIONS, type ServerOptions } from "../../../server/options.ts";
import type { OperatingSystem } from "../../../server/system.ts";
import type { RpcEndpoint, RpcNetwork } from "./rpc-network.ts";
import { SimDialer } from "./sim-dialer.ts";

export const PEER_PORT = 2380;

const GIB = 1024 ** 3;
const START_WALL_TIME_MS = 1_700_000_000_000;
/**
 * A member divides its disk size by this ratio to choose the size of its log files (`bytesPerLogFileOnSmallDisk`). The simulator
 * therefore controls that file size through the disk size that it reports.
 */
const DISK_TO_LOG_FILE_SIZE_RATIO = 64;
const MIN_LOG_FILE_BYTES = 2000;
/** Log messages that are rate-limited by real time. They are dropped to keep the trace deterministic. */
const THROTTLED_LOG_PATTERN = /^(?:call|server|connection) refused|slow/;

/** A stub for authentication with the cluster's shared secret. It accepts every simulated member and the operator. */
export const STUB_CLUSTER_SECRET: SecretProverAndVerifier = {
  proofFor: () => "proof",
  verifyProof: (proof) => proof === "proof",
};

/** Returns the simulated wall-clock time, without any server's clock drift. */
export function wallTimeWithoutDriftMs({ nowUs }: { readonly nowUs: number }): number {
  return START_WALL_TIME_MS + Math.floor(nowUs / 1000);
}

type LogListener = ((line: string) => void) | null;

interface DiskAccess extends Pick<OperatingSystem, "createFileSystem"> {
  readonly freeBytes: () => number;
}

/** Returns the options that all simulated members have in common. */
export function simulatedServerOptions(
  network: RpcNetwork,
  owner: RpcEndpoint,
  storage: DiskAccess,
  urls: PeerUrlSelector | null,
  onLog: LogListener = null,
): Omit<ServerOptions, "config" | "id" | "stateDirectory" | "stop"> {
  return {
    ...DEFAULT_OPTIONS,
    system: simulatedOperatingSystem(network, owner, storage, onLog),
    dialer: new SimDialer(network, owner, urls),
    peerListenOptions: { hosts: [owner.host], port: PEER_PORT, isAddressFromConfigFile: false, tls: null },
    releaseVersion: "simulated",
    webPageHandler: async () => null,
  };
}

function simulatedOperatingSystem(
  network: RpcNetwork,
  owner: RpcEndpoint,
  { createFileSystem, freeBytes }: DiskAccess,
  onLog: LogListener,
): OperatingSystem {
  const { random, timeline, settings, recordTraceEvent } = network.environment;
  const { host, clock } = owner;
  const randomNumber = (): number => random.int(1, 2 ** 31);
  const log = (what: string, detail?: LogFields): void => {
    if (THROTTLED_LOG_PATTERN.test(what)) return;
    recordTraceEvent({ subject: host, what, detail });
    onLog?.(
      [`${host}:`, what, ...Object.values(detail ?? {}).filter((each) => typeof each === "string")].join(" "),
    );
  };
  return {
    clock,
    nowEpochMs: () => wallTimeWithoutDriftMs(timeline),
    randomInt: (min, max) => random.int(min, max),
    randomId: () => `${randomNumber().toString(16).padStart(8, "0")}-0000-4000-8000-000000000000`,
    generateSecureRandomString: () => String(randomNumber()).padStart(43, "s"),
    newRouterId: randomNumber,
    createLogger: () => ({ debug: () => {}, info: log, warn: log, error: log }),
    createFileSystem,
    diskSize: async () => ({
      totalBytes: DISK_TO_LOG_FILE_SIZE_RATIO * Math.max(MIN_LOG_FILE_BYTES, settings.maxSegmentBytes),
      freeBytes: Math.min(GIB, freeBytes()),
    }),
    residentBytes: () => 0,
    anonymousMemoryBytes: () => 0,
    // Report 1 GiB instead of the real few kB, so that a member with a full disk concludes that discarding its files
    // would free enough space for a snapshot.
    directoryBytes: async () => GIB,
    cpuUs: () => 0,
    memoryLimitBytes: () => GIB,
    secretFileOperations: { open: () => STUB_CLUSTER_SECRET, create: () => {}, copy: () => {} },
    newGrpcServer: (options) => network.newServer(owner, options),
    newFairScheduler: () => new FairScheduler(clock),
    createEngine: (parts) =>
      createEngine({ ...parts, machine: new KvStateMachine(undefined, settings.store) }),
  };
}
