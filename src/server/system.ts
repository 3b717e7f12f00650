/**
 * A member's interface to the operating system. The simulator replaces the files and the measurements here, and the
 * timers and sockets below (sim/world/os/).
 */
import { randomBytes, randomUUID } from "node:crypto";
import { readdir, stat } from "node:fs/promises";
import { newGrpcServer, type GrpcServerFactory } from "../api/rpc-server.ts";
import {
  ClusterSecret,
  copyClusterSecret,
  createClusterSecret,
  type SecretProverAndVerifier,
} from "../auth/cluster-secret.ts";
import { memoryShares } from "../base/process/memory-shares.ts";
import { createLogger, type Logger } from "../base/observability/logger.ts";
import type { Clock } from "../base/clock.ts";
import type { FileSystem } from "../engine/storage/fs/file-system.ts";
import { OsFileSystem } from "../engine/storage/fs/os-file-system.ts";
import { systemClock } from "../net/system-clock.ts";
import { newRouterId } from "../routing/writes/grpc-link.ts";
import { createEngine, type Engine, type EngineDependencies } from "./engine.ts";
import { anonymousMemoryBytes, residentBytes } from "../base/observability/metrics.ts";
import type { EtcdServicesOptions } from "../api/etcd/services.ts";
import { fileSystemSize } from "../base/process/free-space.ts";

interface TotalAndFreeDiskSpace {
  readonly totalBytes: number;
  readonly freeBytes: number;
}

/** Sizes and clocks with which the simulator reaches code that otherwise needs much data or time. Users have none of them. */
interface MemberTuning {
  readonly reserveUnitBytes?: number | undefined;
  readonly maxLogFileBytes?: number;
  readonly maxSupportedClusterVersion?: () => number;
  readonly callQueueClock?: Clock | undefined;
  readonly etcdServices?: Pick<EtcdServicesOptions, "leaseTimeSource" | "watchSliceBytes">;
}

export interface OperatingSystem {
  /** Returns the resident memory of this process. */
  residentBytes(): number;
  /** Returns the resident memory that the kernel cannot reclaim. This much must fit within the process's memory limit. */
  anonymousMemoryBytes(): number;
  /** Returns the CPU time that this process has used. */
  readonly cpuUs: () => number;
  readonly clock: Clock;
  /** Returns the wall-clock time in milliseconds, which can jump backwards. */
  readonly nowEpochMs: () => number;
  /** Returns a random integer from `min` to `max`, both included. */
  readonly randomInt: (min: number, max: number) => number;
  readonly randomId: () => string;
  /** Returns a cryptographically random string. */
  readonly generateSecureRandomString: () => string;
  readonly newRouterId: () => number;
  readonly createLogger: (...name: readonly string[]) => Logger;
  readonly createFileSystem: (...meters: ConstructorParameters<typeof OsFileSystem>) => FileSystem;
  /** Resolves to the total and free space of the file system of `directory`; null if it reports no size. */
  readonly diskSize: (directory: string) => Promise<TotalAndFreeDiskSpace | null>;
  /** Resolves to the size of the files in `directory`. A file that cannot be measured counts as 0. */
  readonly directoryBytes: (directory: string) => Promise<number>;
  readonly memoryLimitBytes: () => number;
  /** Access to the file that holds the cluster secret (auth/cluster-secret.ts). */
  readonly secretFileOperations: {
    /** With the member's advertised addresses, the secret also works between machines. */
    readonly open: (path: string, advertisedAddresses?: readonly string[]) => SecretProverAndVerifier;
    readonly create: (path: string) => void;
    readonly copy: (source: string, path: string) => void;
  };
  readonly newGrpcServer: GrpcServerFactory;
  readonly tuning: MemberTuning;
  /** Creates the engine. The simulator overrides this to change sizes and observe the node. */
  readonly createEngine: (parts: EngineDependencies) => Engine;
}

export { systemClock };

export const REAL_OPERATING_SYSTEM: OperatingSystem = {
  residentBytes,
  anonymousMemoryBytes,
  cpuUs() {
    const { user, system } = process.cpuUsage();
    return user + system;
  },
  clock: systemClock,
  nowEpochMs: () => Date.now(),
  randomInt: (min, max) => min + Math.floor(Math.random() * (max - min + 1)),
  randomId: () => randomUUID(),
  generateSecureRandomString: () => randomBytes(32).toString("base64url"),
  newRouterId,
  createLogger,
  createFileSystem: (...meters) => new OsFileSystem(...meters),
  diskSize: fileSystemSize,
  async directoryBytes(directory) {
    const names = await readdir(directory, { recursive: true }).catch(() => []);
    const files = await Promise.all(names.map((name) => stat(`${directory}/${name}`).catch(() => null)));
    return files.reduce((sum, file) => sum + (file?.size ?? 0), 0);
  },
  memoryLimitBytes: () => memoryShares.get().limitBytes,
  secretFileOperations: {
    open: (path, advertisedAddresses) =>
      new ClusterSecret(path, advertisedAddresses && { text: null, advertisedAddresses }),
    create: createClusterSecret,
    copy: copyClusterSecret,
  },
  newGrpcServer,
  tuning: {},
  createEngine,
};
