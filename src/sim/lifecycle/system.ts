/** What a simulated machine gives to the real start of a member. */
import type { SecretProofs } from "../../auth/cluster-secret.ts";
import type { LogFields } from "../../base/observability/log-line.ts";
import { KvStateMachine } from "../../engine/kv/state-machine.ts";
import { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import { createEngine } from "../../server/engine.ts";
import type { System } from "../../server/system.ts";
import type { Drive } from "./drive.ts";
import type { Endpoint, RpcNetwork } from "./rpc-network.ts";

const GIB = 1024 ** 3;
const FIRST_DAY_MS = 1_700_000_000_000;
/** See `logFileBytes`: the size of the disk decides that of a log file. */
const LOG_FILES_PER_DISK = 64;
const MIN_LOG_FILE_BYTES = 2000;
/** How often these are logged depends on the real time. */
const THROTTLED = /^(?:call|server|connection) refused|slow/;

/** All members and the operator have the secret of the cluster. */
export const SECRET: SecretProofs = { proofFor: () => "proof", isProven: (proof) => proof === "proof" };

export function simulatedSystem(network: RpcNetwork, owner: Endpoint, drive: Drive): System {
  const { random, timeline, settings, record } = network.environment;
  const { host, clock } = owner;
  const randomNumber = (): number => random.int(1, 2 ** 31);
  const log = (what: string, detail?: LogFields): void => {
    if (!THROTTLED.test(what)) record({ subject: host, what, detail });
  };
  return {
    clock,
    timeOfDay: () => FIRST_DAY_MS + Math.floor(timeline.nowUs / 1000),
    randomInt: (min, max) => random.int(min, max),
    randomId: () => `${randomNumber().toString(16).padStart(8, "0")}-0000-4000-8000-000000000000`,
    newSecret: () => String(randomNumber()).padStart(43, "s"),
    newRouterId: randomNumber,
    createLogger: () => ({ debug: () => {}, info: log, warn: log, error: log }),
    fileSystem: () => drive.fileSystemOf(host, clock),
    diskSize: async () => ({
      totalBytes: LOG_FILES_PER_DISK * Math.max(MIN_LOG_FILE_BYTES, settings.maxSegmentBytes),
      freeBytes: Math.min(GIB, drive.disk.freeBytes),
    }),
    // Files of a few kB would never be worth giving up for a snapshot (server/start/outgrown-disk.ts).
    directoryBytes: async () => GIB,
    memoryLimitBytes: () => GIB,
    secretFile: { open: () => SECRET, create: () => {}, copy: () => {} },
    newGrpcServer: (options) => network.newServer(owner, options),
    newTurnQueue: () => new TurnQueue(clock),
    createEngine: (parts) =>
      createEngine({ ...parts, machine: new KvStateMachine(undefined, settings.store) }),
  };
}
