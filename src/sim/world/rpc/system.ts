/** The simulated clock, disk, network and logger that the production startup code of a member runs on. */
import type { SecretProofs } from "../../../auth/cluster-secret.ts";
import type { LogFields } from "../../../base/observability/log-line.ts";
import { KvStateMachine } from "../../../engine/kv/state-machine.ts";
import { TurnQueue } from "../../../net/grpc/server/turn-queue.ts";
import { createEngine } from "../../../server/engine.ts";
import type { PeerUrls } from "../../../net/peer-urls.ts";
import { DEFAULT_OPTIONS, type ServerOptions } from "../../../server/options.ts";
import type { System } from "../../../server/system.ts";
import type { RpcEndpoint, RpcNetwork } from "./rpc-network.ts";
import { SimDialer } from "./sim-dialer.ts";

export const PORT = 2380;

const GIB = 1024 ** 3;
const START_WALL_TIME_MS = 1_700_000_000_000;
/**
 * The ratio by which members derive their log file size from the disk size (`logFileBytes`). The simulator multiplies
 * the wanted file size by it to get the disk size that it reports.
 */
const DISK_TO_LOG_FILE_SIZE_RATIO = 64;
const MIN_LOG_FILE_BYTES = 2000;
/** Log messages that are rate-limited by real time. They are dropped to keep the trace deterministic. */
const THROTTLED_LOG_PATTERN = /^(?:call|server|connection) refused|slow/;

/** A stub for authentication with the cluster's shared secret, which all members and the operator pass. */
export const STUB_CLUSTER_SECRET: SecretProofs = {
  proofFor: () => "proof",
  verifyProof: (proof) => proof === "proof",
};

/** Returns the time of day of a correct clock. */
export function trueTimeMs({ nowUs }: { readonly nowUs: number }): number {
  return START_WALL_TIME_MS + Math.floor(nowUs / 1000);
}

type LogListener = ((line: string) => void) | null;

interface Storage extends Pick<System, "fileSystem"> {
  readonly freeBytes: () => number;
}

/** Returns the options that all simulated members have in common. */
export function simulatedOptions(
  network: RpcNetwork,
  owner: RpcEndpoint,
  storage: Storage,
  urls: PeerUrls | null,
  onLog: LogListener = null,
): Omit<ServerOptions, "config" | "id" | "stateDirectory" | "stop"> {
  return {
    ...DEFAULT_OPTIONS,
    system: simulatedSystem(network, owner, storage, onLog),
    dialer: new SimDialer(network, owner, urls),
    listening: { hosts: [owner.host], port: PORT, isDefaultAddress: false, tls: null },
    version: "simulated",
    pages: async () => null,
  };
}

function simulatedSystem(
  network: RpcNetwork,
  owner: RpcEndpoint,
  { fileSystem, freeBytes }: Storage,
  onLog: LogListener,
): System {
  const { random, timeline, settings, record } = network.environment;
  const { host, clock } = owner;
  const randomNumber = (): number => random.int(1, 2 ** 31);
  const log = (what: string, detail?: LogFields): void => {
    if (THROTTLED_LOG_PATTERN.test(what)) return;
    record({ subject: host, what, detail });
    onLog?.(
      [`${host}:`, what, ...Object.values(detail ?? {}).filter((each) => typeof each === "string")].join(" "),
    );
  };
  return {
    clock,
    timeOfDay: () => trueTimeMs(timeline),
    randomInt: (min, max) => random.int(min, max),
    randomId: () => `${randomNumber().toString(16).padStart(8, "0")}-0000-4000-8000-000000000000`,
    newSecret: () => String(randomNumber()).padStart(43, "s"),
    newRouterId: randomNumber,
    createLogger: () => ({ debug: () => {}, info: log, warn: log, error: log }),
    fileSystem,
    diskSize: async () => ({
      totalBytes: DISK_TO_LOG_FILE_SIZE_RATIO * Math.max(MIN_LOG_FILE_BYTES, settings.maxSegmentBytes),
      freeBytes: Math.min(GIB, freeBytes()),
    }),
    // `directoryBytes` reports 1 GiB so that a member with a full disk finds it worthwhile to discard its files and
    // fetch a snapshot. It would not do so for their real size of a few kB.
    residentBytes: () => 0,
    anonymousBytes: () => 0,
    directoryBytes: async () => GIB,
    cpuUs: () => 0,
    memoryLimitBytes: () => GIB,
    secretFile: { open: () => STUB_CLUSTER_SECRET, create: () => {}, copy: () => {} },
    newGrpcServer: (options) => network.newServer(owner, options),
    newTurnQueue: () => new TurnQueue(clock),
    createEngine: (parts) =>
      createEngine({ ...parts, machine: new KvStateMachine(undefined, settings.store) }),
  };
}
