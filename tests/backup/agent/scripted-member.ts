import { crc32 } from "node:zlib";
import type { SourceMember } from "../../../src/backup/agent/sources.ts";
import { takeBaseInChunks } from "../../../src/backup/download/legacy-transfers.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { encodeCommand } from "../../../src/engine/kv/commands/command-codec.ts";
import { LineageRecorder, type Lineage } from "../../../src/engine/kv/state/lineage.ts";
import { pause, type Clock } from "../../../src/base/clock.ts";
import type { Entry } from "../../../src/engine/raft/entry.ts";
import { checksumText } from "../../../src/engine/storage/text-record.ts";
import { entriesToWire } from "../../../src/net/wire/codec.ts";
import type { LogReply } from "../../../src/net/wire/wire.ts";
import { secondMs } from "../archive/sample-names.ts";

/** Returns a put at the second `index`. */
export function writeAt(index: number, value: string = "v"): Entry {
  const operation = { kind: "put", key: "k", value, lease: 0n, wantsFormer: false } as const;
  const command = encodeCommand({
    kind: "operation",
    operation,
    request: null,
    routed: null,
    timeMs: secondMs(index),
  });
  return { index, term: 1, payload: { kind: "command", command } };
}

export function noopAt(index: number): Entry {
  return { index, term: 1, payload: { kind: "noop" } };
}

/** The service Backup of a member whose log and condition a test sets. Entry N has the revision N. */
export class ScriptedMember implements SourceMember {
  isAtConfiguredAddress = true;
  /** Members of one cluster share this array. */
  entries: Entry[];
  /** Earlier entries are gone. */
  firstIndex = 1;
  maxEntries = 100;
  delayMs = 1;
  /** The content of every base. */
  base: Buffer = Buffer.from("a snapshot");
  /** Of the next base; null: the last entry. */
  baseIndex: number | null = null;
  /** Replaces fields of the answers to ReadLog. */
  reply: Partial<LogReply> = {};
  /** Runs before each answer. It may wait or throw. */
  before: (method: string) => unknown = () => {};
  readonly calls: string[] = [];
  readonly reports: object[] = [];
  readonly #clock: Clock;

  constructor(clock: Clock, entries: Entry[] = [writeAt(1), writeAt(2), writeAt(3)]) {
    this.#clock = clock;
    this.entries = entries;
  }

  write(...values: readonly string[]): void {
    for (const value of values) this.entries.push(writeAt(this.entries.length + 1, value));
  }

  elect(): void {
    this.entries.push(noopAt(this.entries.length + 1));
  }

  /** Lets the calls fail whose name contains `part`. */
  fail(part: string = "", code: RaftKvError["code"] = "unavailable"): void {
    this.before = (method) => method.includes(part) && Promise.reject(new RaftKvError(code, "it has failed"));
  }

  recover(): void {
    this.before = () => {};
  }

  lineageAt(index: number): Lineage {
    const recorder = new LineageRecorder();
    for (const entry of this.entries.slice(0, index)) recorder.add(entry);
    return recorder.current;
  }

  readLog(from: number = 0): LogReply {
    const appliedIndex = this.entries.length;
    const isGone = from > 0 && from < this.firstIndex;
    const entries = from === 0 || isGone ? [] : this.entries.slice(from - 1, from - 1 + this.maxEntries);
    return {
      ...this.#stateAt(entries.at(-1)?.index ?? appliedIndex),
      waypoints: this.lineageAt(appliedIndex).samples,
      clusterId: "a",
      entries: entriesToWire(entries),
      appliedIndex,
      isGone,
      isCurrent: true,
      isLeader: false,
      clientUrls: [],
      ...this.reply,
    };
  }

  readonly call = (async (method: string, request: { readonly from?: number }): Promise<object> => {
    this.calls.push(method);
    await pause(this.#clock, this.delayMs);
    await this.before(method);
    if (method === "ReadLog") return this.readLog(request.from);
    if (method === "ReadBase") return { data: this.base };
    if (method === "ReadHash") return { ...this.#stateAt(this.entries.length), hash: "h" };
    if (method === "TakeBase")
      return {
        ...this.#stateAt(this.baseIndex ?? this.entries.length),
        totalBytes: this.base.length,
        checksum: checksumText(crc32(this.base)),
      };
    this.reports.push(request);
    return {};
  }) as SourceMember["call"];

  readonly takeBase: SourceMember["takeBase"] = (...args) => takeBaseInChunks(this, ...args);

  #stateAt(index: number) {
    const { checksum: runningChecksum, samples } = this.lineageAt(index);
    return { index, revision: index, timeMs: secondMs(index), keys: 1, runningChecksum, waypoints: samples };
  }
}
