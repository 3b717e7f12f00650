/** Simulates an archive in memory, and runs the production backup agents that write to it. */
import { BackupAgent } from "../../backup/agent/agent.ts";
import { RemoteSourceMembers } from "../../backup/agent/sources.ts";
import { findDamageByTestRestore } from "../../backup/archive/test-restore.ts";
import type { ArchiveReadContext } from "../../backup/archive/replay.ts";
import { ScratchFile } from "../../backup/archive/scratch-file.ts";
import { MissingArchiveKeyError } from "../../backup/objects/encryption.ts";
import { EnvelopeStore } from "../../backup/objects/envelope.ts";
import { ArchiveVolumeChangedError, type ObjectStore } from "../../backup/objects/object-store.ts";
import { nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import type { LogFields } from "../../base/observability/log-line.ts";
import { pause } from "../../base/clock.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { MemoryFile } from "../world/memory-disk.ts";
import { simulatedAuthenticator } from "../world/os/system.ts";
import type { SimProcess } from "../world/process.ts";
import { wallTimeWithoutDriftMs } from "../world/os/host-process.ts";
import { FaultyObjectStore, type StoredObjects } from "./faulty-store.ts";

const ARCHIVE_LIST_INTERVAL_MS = 3000;

export class SimArchive {
  readonly name: string;
  readonly store: FaultyObjectStore;
  readonly unreadableObjects: Set<string> = new Set();
  objectStoreRefusesDeletes = false;
  /** Stands in for the encryption key. Real encryption runs on other threads, so the simulator cannot use it. */
  encryptionKeyId = 0;
  /**
   * When objects were last damaged. The backup agent may find the damage only at its next test restore, so `raftkv
   * check` need not report it earlier.
   */
  damagedAtMs = -Infinity;
  /** When the last backup agent stopped. Infinity while any agent is running. */
  noAgentSinceMs = Infinity;
  /** Whether the archived log may have a gap, because objects were removed or swapped, or a backup agent had to skip entries. */
  mayHaveGap = false;
  /** The retention period of each running agent. */
  readonly retentionMsOfRunningAgents: number[] = [];
  readonly #agents = new Map<BackupAgent, SimProcess>();
  readonly #site: ClusterSite;
  readonly #wallClockMs: () => number;

  /** `wallMs` returns the wall-clock time that the backup agents see. */
  constructor(site: ClusterSite, name: string, wallMs: () => number) {
    [this.#site, this.name, this.#wallClockMs] = [site, name, wallMs];
    this.store = new FaultyObjectStore(site.environment.random.int(0, 2 ** 30));
    this.store.nowMs = () => wallTimeWithoutDriftMs(site.environment.timeline);
    this.store.beforeCall = (operation, object) => {
      if (
        operation === "get"
          ? this.unreadableObjects.has(object)
          : operation === "delete" && this.objectStoreRefusesDeletes
      )
        throw new RaftKvError("permissionDenied", `cannot ${operation} ${object}`);
    };
  }

  startAgent(key: number = this.encryptionKeyId): void {
    const { environment, network, machines } = this.#site;
    const { random, recordTraceEvent, fail } = environment;
    const clock = network.startProcess("agent");
    const addresses = machines.map(({ address }) => address);
    const log = (what: string, detail?: LogFields): void => {
      this.mayHaveGap ||= what.startsWith("the archive has a gap");
      recordTraceEvent({ subject: this.name, what, detail });
    };
    const agentId = String(random.int(0, 2 ** 30));
    const keepMs = random.pick([20_000, 3_600_000, 3_600_000]);
    const store = this.#openObjectStoreForAgent(this.store, key, () =>
      pause(clock, random.intSkewedToMin(1, 20)),
    );
    const agent = new BackupAgent({
      store,
      clock,
      archiveName: this.name,
      sourceMembers: new RemoteSourceMembers(addresses, simulatedAuthenticator(clock).privilegedDialer, null),
      log: { debug: () => {}, info: log, warn: log, error: log },
      wallMs: this.#wallClockMs,
      agentId,
      retentionMs: keepMs,
      minLogBytesForNewBase: random.pick([4000, 1_000_000, 1_000_000]),
      uploadIntervalMs: 400,
      listingIntervalMs: ARCHIVE_LIST_INTERVAL_MS,
      testRestoreIntervalMs: 6000,
      runTestRestore: (base) =>
        findDamageByTestRestore(createReadContext(store.newHandle?.() ?? store, this.#wallClockMs), base),
    });
    log("an agent starts");
    this.#agents.set(agent, clock);
    this.retentionMsOfRunningAgents.push(keepMs);
    this.noAgentSinceMs = Infinity;
    clock
      .run(() => agent.run())
      .catch(nullIfRaftKvError)
      .catch(fail);
  }

  /** Stops all backup agents. Resolves to whether one of them reported that the archive has every write. */
  async stopAgents(signal: "SIGTERM" | "SIGKILL"): Promise<boolean> {
    let isComplete = false;
    for (const [agent, clock] of this.#agents) {
      if (signal === "SIGTERM" && (await agent.stop().catch(nullIfRaftKvError)) !== null) isComplete = true;
      clock.kill();
      this.noAgentSinceMs = clock.nowMs();
    }
    this.#agents.clear();
    this.retentionMsOfRunningAgents.length = 0;
    return isComplete;
  }

  recordDamage(unseenMs: number = 0): void {
    this.damagedAtMs = Math.max(this.damagedAtMs, this.#site.clock.nowMs() + unseenMs);
  }

  loseObjects(names: readonly string[]): void {
    for (const name of names) this.store.objects.delete(name);
    this.mayHaveGap = true;
  }

  copyObjects(): StoredObjects {
    return new Map(Array.from(this.store.objects, ([name, object]) => [name, { ...object }]));
  }

  /** Simulates mounting another volume that holds `objects`. Returns the objects of the previous volume. */
  swapVolume(objects: StoredObjects): StoredObjects {
    const former = this.store.objects;
    // Agents detect a remount when `store.objects` becomes a different Map instance. Always create a new Map, so that
    // they also detect when an earlier volume is mounted again.
    this.store.objects = new Map(objects);
    this.mayHaveGap = true;
    this.recordDamage();
    return former;
  }

  /** Opens a copy of the archive for reading, after applying `change` to the copy. The copy has no outages and no latency. */
  openCopy(change?: (copy: FaultyObjectStore) => void): ArchiveReadContext {
    const copy = new FaultyObjectStore();
    copy.objects = this.copyObjects();
    change?.(copy);
    copy.beforeCall = this.store.beforeCall;
    return createReadContext(
      this.#openObjectStoreForAgent(copy, this.encryptionKeyId, async () => {}),
      this.store.nowMs,
    );
  }

  /** Opens the store as an agent sees it. `latency` delays each call, and never resolves once the agent is killed. */
  #openObjectStoreForAgent(
    objects: FaultyObjectStore,
    key: number,
    latency: () => Promise<void>,
  ): ObjectStore {
    const store = new EnvelopeStore(objects, null, Infinity);
    let volume = objects.objects;
    const onVolume = (): ObjectStore => {
      if (volume !== objects.objects) throw new ArchiveVolumeChangedError(store);
      return store;
    };
    const isLocked = (name: string): boolean => (objects.objects.get(name)?.key ?? key) !== key;
    return {
      location: this.name,
      put: async (name, content) => {
        await latency();
        const former = objects.objects.get(name);
        await onVolume()
          .put(name, content)
          .finally(() => {
            const stored = objects.objects.get(name);
            if (stored === undefined || stored === former) return;
            stored.key ??= key;
            // An object with the wrong encryption key counts as damage. Allow extra time to detect it, because the
            // agent with the right key sees the object only when it next lists the archive.
            if (key !== this.encryptionKeyId) this.recordDamage(ARCHIVE_LIST_INTERVAL_MS);
            this.unreadableObjects.delete(name);
          });
        await latency();
      },
      async *get(name, unpackWhen) {
        await latency();
        if (isLocked(name)) throw new MissingArchiveKeyError(`${name} was encrypted with another key`);
        yield* onVolume().get(name, unpackWhen);
      },
      isObjectEncryptedDifferently: async (name) => isLocked(name),
      uploadedSize: (name) => store.uploadedSize(name),
      freeBytes: () => store.freeBytes(),
      newHandle: () => this.#openObjectStoreForAgent(objects, key, latency),
      acknowledgeVolumeChange: () => void (volume = objects.objects),
      list: async (prefix) => (prefix === "" ? store : onVolume()).list(prefix).finally(latency),
      delete: async (name) => onVolume().delete(name).finally(latency),
    };
  }
}

function createReadContext(store: ObjectStore, wallMs: () => number): ArchiveReadContext {
  return { store, wallMs, scratchDirectory: "memory", createScratchFile: createMemoryScratchFile };
}

export async function createMemoryScratchFile(directory: string): Promise<ScratchFile> {
  const file = new MemoryFile();
  return new ScratchFile(directory, {
    append: (bytes) => file.append(bytes),
    readInto: (...args) => file.readInto(...args),
    sync: async () => {},
    rename: async () => {},
    close: async () => {},
  });
}
