/** Members with real storage on disks in memory, their service Backup, and agents, all in virtual time. */
import { tmpdir } from "node:os";
import { backupService } from "../../../src/api/backup/backup-service.ts";
import { OpenSnapshotCache } from "../../../src/api/native/open-snapshots.ts";
import type { CallContext } from "../../../src/api/rpc-server.ts";
import { BackupAgent } from "../../../src/backup/agent/agent.ts";
import type { SourceMember } from "../../../src/backup/agent/sources.ts";
import { listArchivedHistories } from "../../../src/backup/archive/archive-objects.ts";
import type { ArchivedHistory } from "../../../src/backup/archive/catalogue.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";
import { requireDefined } from "../../../src/base/assert.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../src/engine/kv/cluster-version.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import type { Clock } from "../../../src/base/clock.ts";
import { Node } from "../../../src/engine/node/node.ts";
import type { PeerReply } from "../../../src/engine/node/peer-message.ts";
import type { Transport } from "../../../src/engine/node/transport.ts";
import { DiskSpace } from "../../../src/engine/node/maintenance/disk-space.ts";
import { initialConfiguration } from "../../../src/engine/raft/configuration.ts";
import { createServerStorage, openServerStorage } from "../../../src/engine/storage/server-storage.ts";
import type { Storage } from "../../../src/engine/storage/storage.ts";
import { services } from "../../../src/net/wire/definition.ts";
import type { SnapshotPart } from "../../../src/net/wire/wire.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import { put } from "../../engine/node/node-cluster.ts";
import { VirtualClock } from "../../engine/node/virtual-clock.ts";
import { FaultyObjectStore } from "../../../src/sim/backup/faulty-store.ts";
import { findDamageByTestRestore } from "../../../src/backup/archive/test-restore.ts";
import type { BackupAgentDependencies } from "../../../src/backup/agent/agent-parts.ts";
import { anonymousCall } from "../../api/call-context.ts";

type Service = ReturnType<typeof backupService>;

export const IDS = [0, 1, 2] as const;
const CALL = anonymousCall();

/** A process: when it is killed, none of its timers runs any more. */
class Process implements Clock {
  isDead = false;
  readonly #clock: Clock;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  nowMs = (): number => this.#clock.nowMs();
  setTimer: Clock["setTimer"] = (ms, action) => this.#clock.setTimer(ms, () => this.isDead || action());
  defer = (action: () => void): void => void this.setTimer(0, action);
}

interface Member {
  readonly process: Process;
  readonly node: Node;
  readonly machine: KvStateMachine;
  readonly storage: Storage;
  readonly diskSpace: DiskSpace;
  readonly service: Service;
}

export interface RunningAgent {
  readonly agent: BackupAgent;
  /** Resolves to the error that has ended it; null after a stop. */
  readonly ended: Promise<unknown>;
  kill(): void;
}

export class BackedCluster {
  readonly clock: VirtualClock;
  readonly store: FaultyObjectStore;
  readonly members = new Map<number, Member>();
  /** Members that the others cannot reach, but the agent can. */
  readonly cutOff = new Set<number>();
  /** Members that do not answer the agent. */
  readonly silent = new Set<number>();
  /** The log lines of all agents, as "level: message". */
  readonly lines: string[] = [];
  /** How many bytes of entries each member has returned. */
  readonly servedBytes = [0, 0, 0];
  onApplied: (machine: KvStateMachine) => void = () => {};
  disks: readonly MemoryDisk[] = [];
  #clusterId = "";
  #agents = 0;
  /** They use real files, so the virtual time waits for them. */
  #proofs: Promise<unknown> = Promise.resolve();

  constructor(seed = 0, clock = new VirtualClock()) {
    this.clock = clock;
    this.store = new FaultyObjectStore(seed);
  }

  /** Replaces all members by those of a new cluster. */
  async create(clusterId: string): Promise<void> {
    for (const id of IDS) this.kill(id);
    this.#clusterId = clusterId;
    this.disks = IDS.map(() => new MemoryDisk());
    const members = initialConfiguration(IDS);
    for (const serverId of IDS) {
      const identity = { clusterId, serverId, members, firstVersion: MAX_SUPPORTED_CLUSTER_VERSION };
      await createServerStorage(this.#disk(serverId).mount(), "state", identity);
      await this.start(serverId);
    }
    await this.until(() => this.leader !== null);
  }

  get leader(): number | null {
    const leading = IDS.filter((id) => this.members.get(id)?.node.status().role === "leader");
    return leading.find((id) => !this.cutOff.has(id)) ?? null;
  }

  member(id: number | null = this.leader): Member {
    return requireDefined(this.members.get(id ?? -1), `server ${id} runs`);
  }

  kill(id: number): void {
    const member = this.members.get(id);
    if (member !== undefined) member.process.isDead = true;
    this.members.delete(id);
  }

  /** Snapshots and log files are tiny, so entries soon leave the memory and the log. */
  async start(id: number): Promise<void> {
    if (this.members.has(id)) return;
    this.#disk(id).crash();
    const clock = new Process(this.clock);
    const diskSpace = new DiskSpace(clock);
    const options = { whenFull: async () => {}, maxLogFileBytes: 1000, windowBytes: 0 };
    const { storage, recovered } = await openServerStorage(this.#disk(id).mount(), "state", id, options);
    const machine = new KvStateMachine();
    const node = new Node({
      raftOptions: {
        id,
        electionTimeoutMinTicks: 4,
        electionTimeoutMaxTicks: 8,
        heartbeatTicks: 1,
        maxBatchEntries: 100,
        maxBatchBytes: 1_000_000,
        maxInflight: 4,
        maxEntriesPerApplyBatch: 50,
        windowBytes: 0,
        randomInt: (min, max) => Math.min(max, min + id * 2),
      },
      tickMs: 50,
      limits: { maxPendingProposals: 200, maxPendingBytes: 1e8, maxPendingReads: 200, maxPendingRpcs: 50 },
      snapshots: {
        entries: 20,
        bytes: 1e9,
        keepEntries: 10,
        transferBytesPerSecond: 1e9,
        chunkBytes: 100_000,
      },
      history: { revisions: 1e6, bytes: 1e9 },
      clock,
      nowEpochMs: () => 1e12 + clock.nowMs(),
      transport: this.#transportOf(id, clock),
      storage,
      diskSpace,
      recovered,
      machine,
      onEvent: () => {},
      onApplied: () => this.onApplied(machine),
      onFailure: (error) => {
        if (!clock.isDead) throw error;
      },
    });
    const service = backupService({
      node,
      clock,
      identity: recovered.identity,
      members: { list: () => [] },
      snapshots: new OpenSnapshotCache(clock),
      authorizer: { check: () => ({}) as never, permissionErrorFor: () => null, authorOf: () => "" },
      audit: { recordDownload() {} },
      broadcastBackupProgress: (report) =>
        Promise.allSettled(
          IDS.filter((to) => to !== id && this.#connects(id, to)).map(async (to) =>
            this.members.get(to)?.service.ReportArchived({ ...report, to }, CALL),
          ),
        ),
    });
    this.members.set(id, { process: clock, node, machine, storage, diskSpace, service });
    node.start();
  }

  startAgent(minLogBytes = 1e9, keepMs = 1e9, parts: Partial<BackupAgentDependencies> = {}): RunningAgent {
    const clock = new Process(this.clock);
    const logAt = (level: string) => (message: string) => void this.lines.push(`${level}: ${message}`);
    const log = { debug: logAt("debug"), info: logAt("info"), warn: logAt("warn"), error: logAt("error") };
    const sources = { all: IDS.map((id) => this.sourceOf(id, clock)), discoverMembers: async () => {} };
    const agentId = `agent-${(this.#agents += 1)}`;
    const agent = new BackupAgent({
      store: this.#storeOf(clock),
      sourceMembers: sources,
      clock,
      log,
      agentId,
      minLogBytesForNewBase: minLogBytes,
      retentionMs: keepMs,
      archiveName: "archive",
      wallMs: () => 1e12 + clock.nowMs(),
      uploadIntervalMs: 400,
      listingIntervalMs: 3000,
      testRestoreIntervalMs: 1e9,
      runTestRestore: (base) => {
        const proof = findDamageByTestRestore(
          { store: parts.store ?? this.store, scratchDirectory: tmpdir() },
          base,
        );
        this.#proofs = Promise.allSettled([this.#proofs, proof]);
        return proof.finally(() => new Promise<void>((resolve) => clock.setTimer(10, resolve)));
      },
      ...parts,
    });
    const ended = agent.run().then(
      () => null,
      (error: unknown) => {
        if (!(error instanceof RaftKvError)) throw error;
        return error;
      },
    );
    return { agent, ended, kill: () => void (clock.isDead = true) };
  }

  /** Proposes a command, if there is a leader. */
  propose(command: Command): void {
    if (this.leader !== null) void this.member().node.execute(command);
  }

  /** Puts a key every 20 ms. */
  async write(durationMs: number): Promise<void> {
    for (let ms = 0; ms < durationMs; ms += 20) {
      this.propose(put(`k${ms % 7}`, `${this.clock.nowMs()}`));
      await this.pass(20);
    }
  }

  /** The disks need more turns of the promise queue than the clock gives them. */
  async pass(durationMs: number): Promise<void> {
    for (let ms = 0; ms < durationMs; ms += 10) {
      await this.clock.advance(10);
      await this.#proofs;
      await new Promise(setImmediate);
    }
  }

  async until(holds: () => boolean, timeoutMs = 20_000): Promise<void> {
    for (let ms = 0; !holds(); ms += 10) {
      if (ms >= timeoutMs) throw new Error(`not within ${timeoutMs} ms: ${holds}\n${this.lines.join("\n")}`);
      await this.pass(10);
    }
  }

  async finish<T>(promise: Promise<T>): Promise<T> {
    let isPending = true;
    const end = (): void => void (isPending = false);
    promise.then(end, end);
    await this.until(() => !isPending);
    return promise;
  }

  /** Resolves when all running members report that the archive has every write. */
  async untilArchived(): Promise<void> {
    await this.pass(100);
    await this.until(() =>
      this.members.values().every(({ node }) => node.logFeed.archiveProgress.lagMs === 0),
    );
  }

  async catalogue(): Promise<ArchivedHistory> {
    const all = await listArchivedHistories(this.store);
    return requireDefined(
      all.find(({ clusterId }) => clusterId === this.#clusterId),
      "the archive has the cluster",
    );
  }

  #disk(id: number): MemoryDisk {
    return requireDefined(this.disks[id], "there is a disk");
  }

  #connects(from: number, to: number): boolean {
    return !this.cutOff.has(from) && !this.cutOff.has(to);
  }

  #transportOf(from: number, clock: Clock): Transport {
    return {
      connectToDetectPeerExit: () => () => {},
      msSinceUploadProgress: () => null,
      setPeers: () => {},
      close: () => {},
      send: (to, request, settle) => {
        const reply = Promise.withResolvers<PeerReply | null>();
        const timer = clock.setTimer(200, () => reply.resolve(null));
        clock.setTimer(1, () => {
          if (this.#connects(from, to))
            this.members
              .get(to)
              ?.node.handleRequest(request)
              .then(reply.resolve, () => {});
        });
        void reply.promise.then((answer) => clock.defer(() => (timer.cancel(), settle(answer))));
      },
    };
  }

  /** Messages are encoded, as on the wire. A call to a member that is killed meanwhile gets no answer. */
  sourceOf(id: number, clock: Clock): SourceMember {
    const exchange = <T>(timeoutMs: number, serve: (service: Service) => Promise<T>): Promise<T> =>
      new Promise((resolve, reject) => {
        const fail = (): void => reject(new RaftKvError("unavailable", `server ${id} does not answer`));
        const member = this.members.get(id);
        const timer = clock.setTimer(member === undefined ? 1 : Math.min(timeoutMs, 2000), fail);
        if (member === undefined || this.silent.has(id)) return;
        const settle = (action: () => void): void => void clock.setTimer(1, () => (timer.cancel(), action()));
        serve(member.service).then(
          (reply) => settle(() => resolve(reply)),
          (error: unknown) => settle(() => reject(error)),
        );
      });
    const call = (method: string, request: object, timeoutMs: number): Promise<unknown> =>
      exchange(timeoutMs, async (service) => {
        const rpc = requireDefined(services.Backup[method], method);
        const handler = service[method as "ReadLog"] as (args: object, call: CallContext) => Promise<object>;
        const reply = await handler(rpc.requestDeserialize(rpc.requestSerialize(request)), CALL);
        if ("entries" in reply)
          this.servedBytes[id] = (this.servedBytes[id] ?? 0) + (reply.entries as Buffer).length;
        return rpc.responseDeserialize(rpc.responseSerialize(reply));
      });
    const takeBase: SourceMember["takeBase"] = async (clusterId, takingMs, silenceMs) => {
      const rpc = services.Backup.StreamBase;
      let parts: AsyncIterator<object> | undefined;
      const next = (timeoutMs: number): Promise<SnapshotPart | null> =>
        exchange(timeoutMs, async (service) => {
          const { signal } = new AbortController();
          parts ??= service.StreamBase({ clusterId }, CALL, signal)[Symbol.asyncIterator]();
          const { done, value } = await parts.next();
          return done === true
            ? null
            : (rpc.responseDeserialize(rpc.responseSerialize(value)) as SnapshotPart);
        });
      async function* chunks(): AsyncGenerator<Uint8Array> {
        for (let part; (part = await next(silenceMs)) !== null;) yield part.data;
      }
      const head = requireDefined((await next(takingMs))?.base, "the first message has the base");
      return { head, chunks: chunks(), [Symbol.dispose]: () => {} };
    };
    return { isAtConfiguredAddress: true, call: call as SourceMember["call"], takeBase };
  }

  /** Each call takes 20 ms. An agent that is killed meanwhile does not learn the outcome. */
  #storeOf(clock: Clock): ObjectStore {
    const { store } = this;
    const travel = (): Promise<void> => new Promise((resolve) => clock.setTimer(10, resolve));
    const slowly = <T>(action: () => Promise<T>): Promise<T> => travel().then(action).finally(travel);
    return {
      location: store.location,
      put: (name, content) => slowly(() => store.put(name, content)),
      list: (prefix) => slowly(() => store.list(prefix)),
      delete: (name) => slowly(() => store.delete(name)),
      get: (name) => store.get(name),
    };
  }
}
