/** The simulated clock, disk, network and logger that the production startup code of a member runs on. */
import type { SecretProverAndVerifier } from "../../../auth/cluster-secret.ts";
import { Authenticator } from "../../../auth/identity.ts";
import type { LogFields } from "../../../base/observability/log-line.ts";
import { KvStateMachine } from "../../../engine/kv/state-machine.ts";
import type { GrpcMethodImplementation } from "../../../net/grpc/server/server-call.ts";
import { GrpcServer, type GrpcServerOptions } from "../../../net/grpc/server/server.ts";
import { createEngine } from "../../../server/engine.ts";
import type { PeerUrlSelector } from "../../../net/peer-urls.ts";
import { DEFAULT_OPTIONS, type ServerOptions } from "../../../server/options.ts";
import { REAL_OPERATING_SYSTEM, type OperatingSystem } from "../../../server/system.ts";
import type { HostProcess } from "./host-process.ts";
import { SimDialer } from "./sim-dialer.ts";

export const PEER_PORT = 2380;

const GIB = 1024 ** 3;
/**
 * A member divides its disk size by this ratio to choose the size of its log files (`bytesPerLogFileOnSmallDisk`). The simulator
 * therefore controls that file size through the disk size that it reports.
 */
const DISK_TO_LOG_FILE_SIZE_RATIO = 64;
const MIN_LOG_FILE_BYTES = 2000;

/** A stub for authentication with the cluster's shared secret. It accepts every simulated member and the operator. */
export const STUB_CLUSTER_SECRET: SecretProverAndVerifier = {
  proofFor: () => "proof",
  verifyProof: (proof) => proof === "proof",
};

/** Returns the value of --secret. Half of the runs have one, so that members demand it in every stage (rule B15). */
export function givenSecretPath({ clients }: { readonly clients: number }): string | null {
  return clients % 2 === 0 ? "/secret" : null;
}

/** Returns the authenticator of a simulated process that is no member, but knows the cluster's secret. */
export function simulatedAuthenticator(owner: HostProcess): Authenticator {
  return new Authenticator({ dialer: new SimDialer(owner), clusterSecretPath: null }, STUB_CLUSTER_SECRET);
}

type LogListener = ((line: string) => void) | null;

interface DiskAccess extends Pick<OperatingSystem, "createFileSystem"> {
  readonly freeBytes: () => number;
}

/** Returns the options that all simulated members have in common. */
export function simulatedServerOptions(
  owner: HostProcess,
  storage: DiskAccess,
  urls: PeerUrlSelector | null,
  onLog: LogListener = null,
): Omit<ServerOptions, "config" | "id" | "stateDirectory" | "stop"> {
  return {
    ...DEFAULT_OPTIONS,
    system: simulatedOperatingSystem(owner, storage, onLog),
    dialer: new SimDialer(owner, urls),
    peerListenOptions: { hosts: [owner.host], port: PEER_PORT, isAddressFromConfigFile: false, tls: null },
    releaseVersion: "simulated",
    webPageHandler: async () => null,
  };
}

function simulatedOperatingSystem(
  owner: HostProcess,
  { createFileSystem, freeBytes }: DiskAccess,
  onLog: LogListener,
): OperatingSystem {
  const { random, settings, recordTraceEvent } = owner.network.environment;
  const { host } = owner;
  const randomNumber = (): number => random.int(1, 2 ** 31);
  const log = (what: string, detail?: LogFields): void => {
    recordTraceEvent({ subject: host, what, detail });
    onLog?.(
      [`${host}:`, what, ...Object.values(detail ?? {}).filter((each) => typeof each === "string")].join(" "),
    );
  };
  return {
    ...REAL_OPERATING_SYSTEM,
    clock: owner,
    randomId: () => `${randomNumber().toString(16).padStart(8, "0")}-0000-4000-8000-000000000000`,
    generateSecureRandomString: () => String(randomNumber()).padStart(43, "s"),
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
    newGrpcServer: (options) => new GrpcServer({ ...options, methods: reportingArrivals(owner, options) }),
    createEngine: (parts) =>
      createEngine({ ...parts, machine: new KvStateMachine(undefined, settings.store) }),
  };
}

/** Wraps a server's methods, so that the first message of each call is reported to `TcpNetwork.onCallArrived`. */
function reportingArrivals(
  { network, host, sockets }: HostProcess,
  { methods }: GrpcServerOptions,
): GrpcServerOptions["methods"] {
  const wrap =
    (path: string, method: GrpcMethodImplementation): GrpcMethodImplementation =>
    (call) => {
      const handler = method(call);
      const socket = sockets.values().find(({ data }) => data === call.connection);
      const onMessage = handler.onMessage.bind(handler);
      handler.onMessage = (message) => {
        handler.onMessage = onMessage;
        if (socket !== undefined)
          network.onCallArrived?.({ callerSocket: socket.peer, serverHost: host, path, message, call });
        onMessage(message);
      };
      return handler;
    };
  return {
    get(path) {
      const method = methods.get(path);
      return method === undefined || network.onCallArrived === null ? method : wrap(path, method);
    },
  };
}
