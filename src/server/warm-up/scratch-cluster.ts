/** Three members within this process. They run the code of real ones, but get only the time and random numbers from the machine. */
import { defaultConfig, type Config } from "../../base/config/config.ts";
import { SUPPORTED_VERSION } from "../../engine/kv/cluster-version.ts";
import type { Clock } from "../../engine/node/clock.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { createServerStorage } from "../../engine/storage/server-storage.ts";
import type { GrpcClient } from "../../net/grpc/client/client.ts";
import { TurnQueue } from "../../net/grpc/server/turn-queue.ts";
import { MAX_MESSAGE_BYTES } from "../../net/wire/definition.ts";
import { createEngine, type Engine, type EngineParts } from "../engine.ts";
import { DEFAULT_OPTIONS } from "../options.ts";
import { startServer } from "../server.ts";
import type { System, TimeAndChance } from "../system.ts";
import { scratchClock } from "./scratch-clock.ts";
import { scratchFiles } from "./scratch-files.ts";
import { ScratchNetwork } from "./scratch-network.ts";

const IDS: readonly MemberId[] = [0, 1, 2];
const PEER_PORT = 1;
const CLIENT_PORT = 2;
const DIRECTORY = "/scratch";
const MEMORY_BYTES = 1024 ** 3;
/** A busy machine must not cause elections. */
const ELECTION_MS = 10_000;
const CHECKPOINT_ENTRIES = 100;

export class ScratchCluster {
  readonly clock: Clock;
  readonly #machine: TimeAndChance;
  readonly #end: AbortController;
  readonly #network: ScratchNetwork;

  /** The members halt when `end` is aborted, as in a power loss. They abort it with their first error. */
  constructor(machine: TimeAndChance, end: AbortController) {
    this.#machine = machine;
    this.#end = end;
    this.clock = scratchClock(machine.clock, end);
    this.#network = new ScratchNetwork(this.clock);
  }

  /** Resolves to a client of each member. */
  async start(): Promise<readonly GrpcClient[]> {
    const clusterId = this.#machine.randomId();
    const config = scratchConfig();
    await Promise.all(IDS.map((id) => this.#startMember(id, clusterId, config)));
    const dialer = this.#network.newDialer();
    return IDS.map((id) =>
      dialer.newClient(`${hostOf(id)}:${CLIENT_PORT}`, { maxMessageBytes: MAX_MESSAGE_BYTES }),
    );
  }

  [Symbol.dispose](): void {
    this.#end.abort();
    this.#network.close();
  }

  async #startMember(id: MemberId, clusterId: string, config: Config): Promise<void> {
    const system = this.#newSystem();
    const members = IDS.map((each) => ({ id: each, address: `${hostOf(each)}:${PEER_PORT}`, voter: true }));
    const identity = { clusterId, serverId: id, members, firstVersion: SUPPORTED_VERSION };
    await createServerStorage(system.fileSystem(), DIRECTORY, identity);
    const hosts = [hostOf(id)];
    const server = await startServer({
      ...DEFAULT_OPTIONS,
      system,
      dialer: this.#network.newDialer(),
      config,
      id,
      stateDirectory: DIRECTORY,
      creation: null,
      listening: { hosts, port: PEER_PORT, byDefault: false, tls: null },
      clientPorts: [{ hosts, port: CLIENT_PORT, tls: null, serves: "all", trustsServerCertificates: false }],
      trustsClients: true,
      version: "scratch",
      pages: async () => null,
      stop: this.#end.signal,
    });
    server.stopped.catch((error: unknown) => this.#end.abort(error));
  }

  /** Lists every field, so that a new one of System cannot reach the machine unnoticed. */
  #newSystem(): System {
    const { timeOfDay, randomInt, randomId, newSecret, newRouterId } = this.#machine;
    const files = scratchFiles(this.clock);
    return {
      residentBytes: () => 0,
      cpuUs: () => 0,
      compileEagerly: ignore,
      clock: this.clock,
      timeOfDay,
      randomInt,
      randomId,
      newSecret,
      newRouterId,
      createLogger: () => ({ debug: ignore, info: ignore, warn: ignore, error: ignore }),
      fileSystem: () => files,
      diskSize: async () => null,
      directoryBytes: async () => 0,
      memoryLimitBytes: () => MEMORY_BYTES,
      secretFile: {
        open: () => ({ proofFor: () => "scratch", isProven: () => true }),
        create: ignore,
        copy: ignore,
      },
      newGrpcServer: (options) => this.#network.newServer(options),
      newTurnQueue: () => new TurnQueue(this.clock),
      createEngine: createScratchEngine,
    };
  }
}

/** Lets the first member stand for election at its first tick. Leaves out the disk reserve, which would fill megabytes of memory. */
function createScratchEngine(parts: EngineParts): Engine {
  const { raftOptions } = parts;
  let engine: Engine | null = null;
  const randomInt = (min: number): number =>
    raftOptions.id === 0 && (engine?.node.currentTerm ?? 0) === 0 ? 1 : min;
  engine = createEngine({ ...parts, reserve: undefined, raftOptions: { ...raftOptions, randomInt } });
  return engine;
}

function scratchConfig(): Config {
  const config = defaultConfig();
  return {
    ...config,
    raft: { ...config.raft, electionTimeoutMinMs: ELECTION_MS, electionTimeoutMaxMs: 2 * ELECTION_MS },
    snapshot: { ...config.snapshot, entries: CHECKPOINT_ENTRIES },
  };
}

function hostOf(id: MemberId): string {
  return `scratch-${id}.invalid`;
}

function ignore(): void {}
