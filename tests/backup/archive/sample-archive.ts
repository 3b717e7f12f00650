/** A cluster of one state machine, and its archive. It remembers the state after every entry. */
import { Readable } from "node:stream";
import { crc32 } from "node:zlib";
import { writeBase, writeStateHash, writeLogObject } from "../../../src/backup/archive/archive-objects.ts";
import { formatObjectName, lineageFieldForObjectName } from "../../../src/backup/archive/layout.ts";
import { timesForLogObjectName } from "../../../src/backup/archive/times.ts";
import { EnvelopeStore } from "../../../src/backup/objects/envelope.ts";
import type { ObjectStore } from "../../../src/backup/objects/object-store.ts";
import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../src/engine/kv/cluster-version.ts";
import { decodeForApplying, encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import { SEGMENT_PARTS } from "../../../src/engine/kv/store/value-segment.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import {
  encodeSnapshotTrailer,
  encodeSection,
  encodeSnapshotHeader,
} from "../../../src/engine/storage/snapshot/snapshot-file.ts";
import { stateDigest } from "../../../src/sim/checks/state-digest.ts";
import { FaultyObjectStore } from "../../../src/sim/backup/faulty-store.ts";
import { checksumOfSampleAtOrBefore } from "../../../src/engine/kv/state/lineage.ts";

export const START_MS = Date.UTC(2026, 2, 1, 14);
export const NO_IDS = { request: null, routed: null } as const;

export interface SampleState {
  readonly index: number;
  readonly revision: number;
  readonly timeMs: number;
  readonly digest: string;
}

export function put(key: string, value: string, lease = 0n): Command {
  return { kind: "operation", operation: { kind: "put", key, value, lease, wantsFormer: false }, ...NO_IDS };
}

export function memoryArchive(): { readonly raw: FaultyObjectStore; readonly store: ObjectStore } {
  const raw = new FaultyObjectStore();
  return { raw, store: new EnvelopeStore(raw) };
}

export class SampleCluster {
  readonly machine = new KvStateMachine();
  /** After each entry. */
  readonly states: SampleState[] = [];
  /** Whether its states and names have a lineage, as from release 0.4 on. */
  isTraced = false;
  readonly #traces: ReturnType<typeof lineageFieldForObjectName>[] = [];
  readonly #entries: Entry[] = [];
  readonly #store: ObjectStore;
  readonly #clusterId: string;
  #timeMs: number;

  constructor(
    store: ObjectStore,
    clusterId = "one",
    startMs = START_MS,
    version: number = MAX_SUPPORTED_CLUSTER_VERSION,
  ) {
    this.#store = store;
    this.#clusterId = clusterId;
    this.#timeMs = startMs;
    this.machine.setInitialClusterVersion(version);
  }

  /** Commits the commands, a second apart. */
  write(...commands: readonly Command[]): this {
    const { machine } = this;
    for (const each of commands) {
      const [index, timeMs] = [machine.appliedIndex + 1, (this.#timeMs += 1000)];
      const command = encodeCommand({ ...each, timeMs, author: "10.0.0.7:4711 alice" });
      const entry: Entry = { index, term: 1, payload: { kind: "command", command } };
      this.#entries.push(entry);
      machine.apply(index, decodeForApplying(command));
      if (this.isTraced) machine.addToLineage(entry);
      this.#traces.push(
        lineageFieldForObjectName(
          machine.keyCount,
          machine.lineage.checksum,
          checksumOfSampleAtOrBefore(machine.lineage.samples, index),
        ),
      );
      while (machine.store.spaceReclaimer.reclaimStep(true) !== null);
      this.states.push({ index, revision: machine.revision, timeMs, digest: stateDigest(machine) });
    }
    return this;
  }

  idle(milliseconds: number): this {
    this.#timeMs += milliseconds;
    return this;
  }

  /** Archives entries, and resolves to the name of the object. */
  async log(first: number, last = this.machine.appliedIndex, knowsRevision = true): Promise<string> {
    const revision = knowsRevision ? (this.states[last - 1]?.revision ?? 0) : 0;
    const entries = this.#entries.slice(first - 1, last);
    const times = this.states.slice(0, last).map((state) => state.timeMs);
    // Release 0.3 names the latest time so far.
    const { firstTimeMs, timeMs } =
      this.machine.clusterInfo.version < 4
        ? { firstTimeMs: times[first - 1] ?? 0, timeMs: Math.max(...times) }
        : timesForLogObjectName(times.slice(first - 1));
    const batch = {
      clusterId: this.#clusterId,
      entries,
      revision,
      firstTimeMs,
      timeMs,
      ...this.#traces[last - 1],
    };
    return formatObjectName(await writeLogObject(this.#store, batch));
  }

  /** Archives the present state, and resolves to the name of the object. */
  async base(): Promise<string> {
    const { appliedIndex: index, revision, clusterTimeMs } = this.machine;
    const [clusterId, configuration] = [this.#clusterId, [{ id: 0, address: "", voter: true }]];
    const frozen = this.machine.openFrozenView();
    const header = encodeSnapshotHeader({
      clusterId,
      position: { index, term: 1 },
      configuration,
      version: this.machine.clusterInfo.version,
    });
    const chunks = [header, ...Array.from(frozen.sections(), encodeSection)];
    chunks.push(encodeSnapshotTrailer(chunks.length - 1, crc32(Buffer.concat(chunks))));
    for (const { segment, info } of frozen.segments ?? []) {
      for (const part of SEGMENT_PARTS) {
        const bytes = Buffer.alloc(info[part].size);
        segment[part].readInto(bytes, 0, bytes.length, 0);
        chunks.push(bytes);
      }
    }
    frozen.release();
    const base = {
      clusterId,
      index,
      revision,
      timeMs: clusterTimeMs,
      checksum: crc32(Buffer.concat(chunks)).toString(16),
      ...this.#traces.at(-1),
    };
    await writeBase(this.#store, base, Readable.from(chunks));
    return formatObjectName({ ...base, kind: "base" });
  }

  async hash(wrong?: string): Promise<void> {
    const hashing = this.machine.startHashing();
    let hash: string | null = null;
    while (hash === null) hash = hashing.advanceAndGetHashIfDone();
    hashing.release();
    await writeStateHash(this.#store, this.#clusterId, this.machine.appliedIndex, wrong ?? hash);
  }
}

export function puts(...numbers: readonly number[]): readonly Command[] {
  return numbers.map((n) => put(`k${n}`, `v${n}`));
}

/** Returns a cluster with a lineage. Those with the same first command have the same waypoint. */
export function tracedCluster(store: ObjectStore): SampleCluster {
  return Object.assign(new SampleCluster(store), { isTraced: true });
}

/** Entry N puts "kN", and makes revision N + 1. Bases are at the entries 1 and 7, and log objects have 2-4, 5-7 and 8-10. */
export async function tenPuts(store: ObjectStore): Promise<{
  readonly cluster: SampleCluster;
  readonly bases: readonly [string, string];
  readonly logs: readonly [string, string, string];
}> {
  const cluster = new SampleCluster(store);
  const bases = [
    await cluster.write(...puts(1)).base(),
    await cluster.write(...puts(2, 3, 4, 5, 6, 7)).base(),
  ] as const;
  await cluster.write(...puts(8, 9, 10)).hash();
  return {
    cluster,
    bases,
    logs: [await cluster.log(2, 4), await cluster.log(5, 7), await cluster.log(8, 10)],
  };
}

/** Flips a bit in the middle of an object. */
export function alter(raw: FaultyObjectStore, name: string): void {
  const bytes = raw.objects.get(name)?.bytes ?? Buffer.alloc(0);
  bytes.writeUInt8(bytes.readUInt8(bytes.length >> 1) ^ 1, bytes.length >> 1);
}
