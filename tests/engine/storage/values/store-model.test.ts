/** Compares the store on its real storage with a plain model (kv/store/store-double.ts), while everything happens to it that can. */
import { expect } from "bun:test";
import { Random } from "../../../../src/base/random.ts";
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import type { KeyRange } from "../../../../src/engine/kv/key-range.ts";
import { readRange } from "../../../../src/engine/kv/txn/range-read.ts";
import { encodeResult } from "../../../../src/engine/kv/txn/result-codec.ts";
import type { ApplyResult } from "../../../../src/engine/kv/state-machine.ts";
import { FULL_KEY_RANGE, type RevisionStore } from "../../../../src/engine/kv/store/revision-store.ts";

import type { StoreTuning } from "../../../../src/engine/kv/store/tuning.ts";
import type {
  KvOperation,
  OperationResult,
  PutOperation,
  RangeOperation,
  TxnOperation,
} from "../../../../src/engine/kv/txn/transaction.ts";
import { readBackupFile } from "../../../../src/backup/backup-file.ts";
import { restoredInitialState } from "../../../../src/engine/storage/recovery/restored-state.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { stateDigest } from "../../../../src/sim/checks/state-digest.ts";
import { scan } from "../../kv/scan.ts";
import { EVERY_KEY } from "../../kv/command-arbitrary.ts";
import { pairs, StoreDouble } from "../../kv/store/store-double.ts";
import { changesIn, changesFrom, paceOf, pairOf, type Pair } from "../../kv/stores.ts";
import { IDENTITY } from "../sample-log.ts";
import { Member, NO_IDS, RAISE, snapshotFiles, watchOpenFiles } from "../sample-member.ts";
import { longTest } from "../../../long-test.ts";

const SEEDS = Number(process.env["SEEDS"] ?? (process.env["SOAK"] === undefined ? 8 : 1000));
const STEPS = 150;
const LEASES = [7n, -3n, 2n ** 63n - 1n] as const;

interface Server {
  readonly disk: MemoryDisk;
  readonly member: Member;
  readonly openFiles: readonly string[];
}

/** What the runs have covered. */
const seen = { reusedBytes: 0, collectedBytes: 0, longEntries: 0, outlivedCompactions: 0, format4: 0 };

class Run {
  readonly #random: Random;
  readonly #tuning: StoreTuning;
  /** More than 128 need several leaves of the index. */
  readonly #keyCount: number;
  readonly #model = new StoreDouble();
  /** Each step continues one long read. */
  readonly #readers = new Set<Generator<unknown, void, void>>();
  #servers: Server[] = [];

  constructor(seed: number) {
    const random = (this.#random = new Random(seed));
    this.#keyCount = random.pick([5, 30, 400]);
    const [segmentBytes, chunkBytes] = [random.pick([200, 2000]), random.pick([20, 100, 700])];
    this.#tuning = { segmentBytes, chunkBytes, stepKeys: random.pick([1, 3, 20]) };
  }

  get #member(): Member {
    return (this.#servers[0] as Server).member;
  }

  async live(): Promise<void> {
    const random = this.#random;
    this.#servers = [await this.#created(), await this.#created()];
    const raisedAt = random.int(0, STEPS / 2);
    await this.#write();
    for (let step = 0; step < STEPS; step++) {
      if (step === raisedAt) await this.#member.write(RAISE);
      const choice = random.int(0, 99);
      if (choice < 65) await this.#write();
      else if (choice < 82) this.#beginRead();
      else if (choice < 89) await this.#member.checkpoint(() => this.#write());
      else if (choice < 93) await this.#restart();
      else if (choice < 99) await this.#transfer();
      else await this.#restoreBackup();
      await this.#background();
      if (choice >= 82 || step % 10 === 0) this.#compare(this.#member.machine.store);
    }
    await this.#end();
  }

  async #created(beginning?: Parameters<typeof Member.create>[2]): Promise<Server> {
    const disk = new MemoryDisk();
    const fs = disk.mount();
    const openFiles = watchOpenFiles(fs);
    return { disk, openFiles, member: await Member.create(fs, this.#tuning, beginning) };
  }

  async #background(): Promise<void> {
    const random = this.#random;
    const { segments } = this.#member.machine.store;
    const before = segments.garbageCollectedBytes;
    if (random.chance(0.6)) await this.#member.tidy(random.pick([0, 1, 3, Infinity]));
    seen.collectedBytes += segments.garbageCollectedBytes - before;
    for (const reader of this.#readers) {
      for (let left = random.pick([0, 1, 20]); left > 0; left--) {
        if (reader.next().done === true) this.#readers.delete(reader);
      }
    }
  }

  async #write(): Promise<void> {
    const command = this.#command();
    const { machine } = this.#member;
    const { revision, keyCount } = machine;
    const result = await this.#member.write(command, async () => {
      if (!this.#random.chance(0.2)) return;
      seen.longEntries += 1;
      expect([machine.revision, machine.keyCount]).toEqual([revision, keyCount]);
      if (this.#random.chance(0.2)) this.#beginRead();
      await this.#background();
    });
    expect(responseOf(command, result)).toBe(this.#modelResponse(command, machine.appliedIndex));
  }

  #modelResponse(command: Command, index: number): string {
    try {
      const result = this.#model.apply(command, index);
      return result === null ? "" : textOf(result);
    } catch (error) {
      return (error as Error).message;
    }
  }

  #beginRead(): void {
    const operation = this.#read();
    const { store } = this.#member.machine;
    const expected = this.#model.apply(commandOf(transactionOf([operation])), 0);
    const [revision, present] = [operation.revision || store.revision, store.revision];
    const release = store.pin(revision);
    const wait = this.#random.int(0, 60);
    function* reader(): Generator<unknown, void, void> {
      const result = yield* readRange(store, operation, present, paceOf(store));
      for (let left = wait; left > 0; left--) yield;
      expect(textOf({ kind: "transaction", succeeded: true, results: [result] })).toBe(
        textOf(expected as OperationResult),
      );
      seen.outlivedCompactions += Number(store.compactedRevision > revision);
      release();
    }
    this.#readers.add(reader());
  }

  #endReads(): void {
    for (const reader of this.#readers) Array.from(reader);
    this.#readers.clear();
  }

  async #restart(): Promise<void> {
    this.#endReads();
    const { disk, member } = this.#servers[0] as Server;
    await member.settled();
    seen.format4 += Number(member.storage.snapshotFile?.hasKeys === true);
    disk.crash(() => this.#random.chance(0.5));
    const fs = disk.mount();
    const openFiles = watchOpenFiles(fs);
    this.#servers[0] = { disk, openFiles, member: await Member.start(fs, this.#tuning) };
    expect(stateDigest(this.#member.machine)).toBe(stateDigest(member.machine));
  }

  /** The other server catches up, and takes over. Reads go on in the store that it replaces. */
  async #transfer(): Promise<void> {
    await this.#write();
    await this.#member.checkpoint();
    const leader = this.#member;
    this.#servers.reverse();
    const unsent = await this.#member.receive(leader, this.#random.pick([61, 1000, 100_000]));
    seen.reusedBytes += Math.max(0, unsent);
    expect(stateDigest(this.#member.machine)).toBe(stateDigest(leader.machine));
  }

  async #restoreBackup(): Promise<void> {
    await this.#member.checkpoint();
    const fs = new MemoryDisk().mount();
    await fs.writeFile("/backup", await this.#member.backup());
    await using backup = await readBackupFile(fs, "/backup");
    this.#compare(backup.state.store);
    this.#servers = [await this.#created(restoredInitialState(backup, IDENTITY)), await this.#created()];
  }

  /** With nothing left to keep, the segments are mostly alive, and no file stays that nothing names. */
  async #end(): Promise<void> {
    this.#endReads();
    const { member, openFiles } = this.#servers[0] as Server;
    const { store } = member.machine;
    await member.tidy();
    await member.checkpoint();
    await member.settled();
    this.#compare(store);
    const { found, named } = await snapshotFiles(member.fs);
    expect(found).toEqual(named);
    await member.write({ kind: "put", key: "last", value: "", ...NO_IDS });
    await member.write({ kind: "compact", revision: store.revision, ...NO_IDS });
    await member.tidy();
    expect([
      store.history.retainedBytes,
      store.versions.count,
      store.keyIndex.count(FULL_KEY_RANGE).all,
    ]).toEqual([0, store.keyCount, store.keyCount]);
    await member.storage.close();
    expect(openFiles).toEqual([]);
  }

  #compare(store: RevisionStore): void {
    const { revision, compactedRevision, contents, events, leases } = this.#model;
    const contentAt = (at: number): readonly Pair[] => pairs(contents[at] ?? new Map());
    const [oldest, now] = [Math.max(1, compactedRevision), contentAt(revision)];
    expect([store.revision, store.compactedRevision, store.keyCount]).toEqual([
      revision,
      compactedRevision,
      now.length,
    ]);
    for (const at of [oldest, this.#random.int(oldest, revision), revision]) {
      const found: Pair[] = [];
      scan(store, FULL_KEY_RANGE, at, (version) => found.push(pairOf(version)));
      expect(found).toEqual([...contentAt(at)]);
    }
    const kept = events.filter(([at]) => at >= oldest);
    const changes = changesFrom(store, oldest);
    expect(changes.map(({ modRevision, key, value }) => [modRevision, key, value] as const)).toEqual(kept);
    const later = changes.filter(({ modRevision }) => modRevision > oldest);
    expect(later.map((change) => store.history.previousVersionOf(change)?.value ?? null)).toEqual(
      later.map(({ modRevision, key }) => contents[modRevision - 1]?.get(key)?.value ?? null),
    );
    const range = this.#range();
    const watched = changesIn(store, range, oldest);
    expect(watched.map(({ modRevision, key, value }) => [modRevision, key, value] as const)).toEqual(
      kept.filter(([, key]) => isIn(range, key)),
    );
    expect([...store.leases.all()].map(({ id, keys }) => [id, [...keys].toSorted()])).toEqual(
      [...leases.keys()].map((id) => [id, now.filter(({ lease }) => lease === id).map(({ key }) => key)]),
    );
  }

  #command(): Command {
    const random = this.#random;
    const { revision, compactedRevision } = this.#model;
    const choice = random.int(0, 99);
    if (choice < 8) return { kind: "grantLease", lease: random.pick(LEASES), ttlSeconds: 9, ...NO_IDS };
    if (choice < 12) return { kind: "revokeLease", lease: random.pick(LEASES), ...NO_IDS };
    if (choice < 27) return { kind: "compact", revision: random.int(compactedRevision, revision), ...NO_IDS };
    if (choice < 55) return commandOf(this.#put(this.#key()));
    const deletion = { kind: "delete", range: this.#range(), wantsFormer: random.chance(0.5) } as const;
    if (choice < 62) return commandOf(deletion);
    const keys = new Set(Array.from({ length: random.pick([2, 10, 100]) }, () => this.#key()));
    const deletes = random.chance(0.2);
    const puts = [...keys]
      .filter((key) => !deletes || !isIn(deletion.range, key))
      .map((key) => this.#put(key, 0.01));
    const compare = {
      range: this.#range(),
      field: "version",
      relation: "less",
      operand: random.int(1, 30),
    } as const;
    const success = [this.#read(), ...(deletes ? [deletion] : []), transactionOf(puts), this.#read()];
    return commandOf({ kind: "transaction", compare: [compare], success, failure: [this.#read()] });
  }

  /** `keeps`: how likely it keeps the value, or the lease. */
  #put(key: string, keeps = 0.15): PutOperation {
    const random = this.#random;
    const value = random.pick([
      "",
      "same".repeat(20),
      `${random.int(0, 999)}\xff`.repeat(random.pick([1, 1, 10, 100])),
    ]);
    const lease = random.pick([0n, ...this.#model.leases.keys()]);
    return {
      kind: "put",
      key,
      value: random.chance(keeps) ? null : value,
      lease: random.chance(keeps) ? null : lease,
      wantsFormer: random.chance(0.3),
    };
  }

  #read(): RangeOperation {
    const random = this.#random;
    const { revision, compactedRevision } = this.#model;
    return {
      ...EVERY_KEY,
      range: random.chance(0.3) ? { start: "\0", end: null } : this.#range(),
      revision: random.chance(0.5) ? 0 : random.int(Math.max(1, compactedRevision), revision),
      limit: random.pick([0, 1, 7]),
      order: random.pick(["none", "ascending", "descending"]),
      sortBy: random.pick(["key", "key", "key", "key", "version", "modRevision", "value"]),
      countOnly: random.chance(0.2),
      keysOnly: random.chance(0.2),
      minModRevision: random.chance(0.1) ? random.int(1, revision) : 0,
    };
  }

  /** Some are longer than a chunk, or a segment. */
  #key(): string {
    const number = this.#random.int(1, this.#keyCount);
    return `${number}\xfe`.padEnd(number % 97 === 4 ? 5000 : number % 10 === 3 ? 300 : 0, "\0");
  }

  #range(): KeyRange {
    const [start = "", end = ""] = [this.#key(), this.#key()].toSorted();
    return { start, end: this.#random.pick([end, end, `${start}\0`, null]) };
  }
}

function isIn({ start, end }: KeyRange, key: string): boolean {
  return key >= start && (end === null || key < end);
}

function transactionOf(success: readonly KvOperation[]): TxnOperation {
  return { kind: "transaction", compare: [], success, failure: [] };
}

function commandOf(operation: Exclude<KvOperation, RangeOperation>): Command {
  return { kind: "operation", operation, maxResultKeys: 1_000_000, ...NO_IDS };
}

function textOf(result: OperationResult): string {
  return encodeResult(result).toString("latin1");
}

function responseOf(command: Command, result: ApplyResult): string {
  if (result.kind === "refused") return result.why;
  if (result.kind !== "applied") return result.kind;
  if (command.kind !== "operation") return "";
  return result.long === undefined ? result.answer.response : textOf(result.long);
}

// One test for each seed, because `make mutants` takes a test with six seconds of CPU time for an endless loop.
longTest.each(Array.from({ length: SEEDS }, (_, at) => at + 1))(
  "W3, T1, S5: the store on disk gives the answers of a plain model (seed %d)",
  (seed) => new Run(seed).live(),
  1_800_000,
);

longTest("the seeds above have reached every rare case", () => {
  expect(Object.entries(seen).filter(([, count]) => count === 0)).toEqual([]);
});
