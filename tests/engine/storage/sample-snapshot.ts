/** Small snapshots for the storage tests. */
import { expect } from "bun:test";
import { decodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import type { Command } from "../../../src/engine/kv/commands/command.ts";
import { encodeStateSections, type KvState } from "../../../src/engine/kv/state/kv-state.ts";
import { KvStateLoader } from "../../../src/engine/kv/state/kv-state-loader.ts";
import { KvStateMachine } from "../../../src/engine/kv/state-machine.ts";
import type { Entry, LogIndex } from "../../../src/engine/raft/entry.ts";
import { LOG_ORIGIN, type LogPosition } from "../../../src/engine/raft/snapshot-position.ts";
import { MemoryDisk } from "../../../src/sim/world/memory-file-system.ts";
import type { FileSystem } from "../../../src/engine/storage/fs/file-system.ts";
import type { SnapshotHeader } from "../../../src/engine/storage/snapshot/snapshot-file.ts";
import { SnapshotFileWriter } from "../../../src/engine/storage/snapshot/snapshot-writer.ts";
import type { SnapshotContent, SnapshotWriter, Storage } from "../../../src/engine/storage/storage.ts";
import { IDENTITY, MEMBERS, puts } from "./sample-log.ts";
import { snapshotInfoOf, type SnapshotInfo } from "../../../src/engine/storage/snapshot/snapshot-stream.ts";
import { stateDigest } from "../../../src/sim/checks/state-digest.ts";

export const HEADER: SnapshotHeader = {
  clusterId: "cluster-a",
  position: { index: 5, term: 2 },
  configuration: MEMBERS,
};

/** The log of a leader that sends snapshots. */
const LEADER_LOG = puts(1, 60, 1, 30);

/** Returns a machine at index 5 with every kind of content, in strings that are easy to encode wrongly. */
export function sampleMachine(): KvStateMachine {
  const machine = new KvStateMachine(4);
  const writes = [
    ["a", "1"],
    ["__proto__", ""],
    ["\xfe\n\0", '"]\n,["'],
    ["a", "2"],
  ] as const;
  machine.skipNonCommandEntry(1);
  for (const [key, value] of writes) {
    const index = machine.appliedIndex + 1;
    const request = { clientId: 1, requestId: index };
    const routed = { routerId: 4, routerCall: index, pending: index };
    const command: Command = { kind: "put", key, value, request, routed };
    machine.apply(index, command);
  }
  return machine;
}

/**
 * Returns a machine that has applied a log up to `index`. The log consists of the entries of LEADER_LOG up to `base`, and
 * then of `entries`.
 */
export function machineAt(base: LogPosition, entries: readonly Entry[], index: LogIndex): KvStateMachine {
  const machine = new KvStateMachine();
  for (const entry of [...LEADER_LOG.slice(0, base.index), ...entries]) {
    if (entry.index > index) break;
    if (entry.payload.kind === "command") machine.apply(entry.index, decodeCommand(entry.payload.command));
    else machine.skipNonCommandEntry(entry.index);
  }
  return machine;
}

/** Writes a finished snapshot of the machine to `path`. */
export async function writeSnapshot(
  fs: FileSystem,
  path: string,
  machine = sampleMachine(),
  header: SnapshotHeader = HEADER,
): Promise<SnapshotInfo> {
  const writer = await SnapshotFileWriter.create(fs, path, header);
  await writeSections(writer, machine);
  return snapshotInfoOf(header.position, writer.sizeAndChecksum, []);
}

/** Returns the bytes of a snapshot file of the machine. */
export async function snapshotBytes(machine = sampleMachine(), header = HEADER): Promise<Buffer> {
  const fs = new MemoryDisk().mount();
  await writeSnapshot(fs, "/snapshot", machine, header);
  return Buffer.from((await fs.readFile("/snapshot")) ?? []);
}

/** Lets a server finish a snapshot of its own log, which consists of `entries` after `base`. */
export async function prepareSnapshot(
  store: Storage,
  position: LogPosition,
  entries: readonly Entry[],
  base = LOG_ORIGIN,
): Promise<SnapshotWriter> {
  const writer = await store.prepareSnapshot(position, MEMBERS);
  await writeSections(writer, machineAt(base, entries, position.index));
  return writer;
}

async function writeSections(
  writer: Pick<SnapshotWriter, "append" | "finish">,
  machine: KvStateMachine,
): Promise<void> {
  const frozen = machine.openFrozenView();
  for (const section of frozen.sections()) await writer.append(section);
  frozen.release();
  await writer.finish();
}

/** Returns a snapshot file as a leader sends it. */
export async function leaderSnapshot(
  position: LogPosition,
  clusterId = IDENTITY.clusterId,
): Promise<{ readonly info: SnapshotInfo; readonly bytes: Buffer }> {
  const fs = new MemoryDisk().mount();
  const header = { clusterId, configuration: MEMBERS, position };
  const info = await writeSnapshot(fs, "/snapshot", machineAt(position, [], position.index), header);
  return { info, bytes: Buffer.from((await fs.readFile("/snapshot")) ?? []) };
}

/** Returns the digest of the state in a snapshot; null if there is no snapshot. */
export function digestOf(snapshot: SnapshotContent | null): string | null {
  return snapshot === null ? null : stateDigest(restored(snapshot.state));
}

/** Returns a machine with a copy of the state. */
export function restored(state: KvState): KvStateMachine {
  const loader = new KvStateLoader(state.appliedIndex);
  for (const section of encodeStateSections(state))
    expect(loader.loadSectionOrReturnError(section)).toBeNull();
  const copy = loader.finish();
  if (copy === null) throw new Error("the sections of a state are complete");
  const machine = new KvStateMachine();
  machine.restore(copy);
  return machine;
}
