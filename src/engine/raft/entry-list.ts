import { defined } from "../../base/assert.ts";
import { firstWhere } from "../../base/bisect.ts";
import type { Entry, LogIndex, Payload, Term } from "./entry.ts";

/**
 * The last entries stay as they are, because followers and the state machine read them soon. They outlive a minor garbage collection,
 * and then take memory until a full one, so there are few.
 */
const RECENT_ENTRIES = 256;
/** A pack ends when it has so many entries, or so many bytes. */
const PACK_ENTRIES = 256;
const PACK_BYTES = 64 * 1024;
/** Copying larger commands costs more than their objects do. */
const MAX_PACKED_BYTES = 1024;

/**
 * The entries of the log, most of them packed. There are hundreds of thousands between two snapshots, and as objects they took
 * 400 bytes each besides their commands, and much of the garbage collector's time.
 */
export class EntryList {
  /** The entries before the recent ones. The first pack may also have removed ones. */
  #packs: (Pack | Run)[] = [];
  #recent: Entry[] = [];

  /** Returns the entry, which must be in the list. */
  get(index: LogIndex): Entry {
    const first = this.#recent[0]?.index ?? Infinity;
    return index < first
      ? this.#packed(index)
      : defined(this.#recent[index - first], "the entry is in the list");
  }

  #packed(index: LogIndex): Entry {
    const at = firstWhere(0, this.#packs.length, (pack) => (this.#packs[pack]?.end ?? 0) > index);
    return defined(this.#packs[at], "the entry is in the list").get(index);
  }

  /** Adds an entry that follows the last one. */
  push(entry: Entry): void {
    this.#recent.push(entry);
    if (this.#recent.length < RECENT_ENTRIES + PACK_ENTRIES) return;
    let [count, bytes] = [0, 0];
    for (const { payload } of this.#recent) {
      if (count === PACK_ENTRIES || bytes >= PACK_BYTES) break;
      bytes += payload.kind === "command" ? payload.command.length : 0;
      count += 1;
    }
    const entries = this.#recent.splice(0, count);
    this.#packs.push(bytes > count * MAX_PACKED_BYTES ? new Run(entries) : new Pack(entries));
  }

  /** Removes the entries before `index`. */
  removeBefore(index: LogIndex): void {
    this.#packs = this.#packs.filter(({ end }) => end > index);
    if (this.#packs.length === 0) this.#recent = this.#recent.filter((entry) => entry.index >= index);
  }

  /** Removes the entries from `index` on. */
  removeFrom(index: LogIndex): void {
    const cut = this.#packs.find(({ first, end }) => first < index && end > index);
    this.#recent = cut?.entriesBefore(index) ?? this.#recent.filter((entry) => entry.index < index);
    this.#packs = this.#packs.filter(({ end }) => end <= index);
  }
}

/** Successive entries as they are. */
class Run {
  readonly first: LogIndex;
  readonly end: LogIndex;
  readonly #entries: readonly Entry[];

  /** `entries`: at least one. */
  constructor(entries: readonly Entry[]) {
    this.first = defined(entries[0], "there is an entry").index;
    this.end = this.first + entries.length;
    this.#entries = entries;
  }

  get(index: LogIndex): Entry {
    return defined(this.#entries[index - this.first], "the entry is in the run");
  }

  entriesBefore(index: LogIndex): Entry[] {
    return this.#entries.slice(0, index - this.first);
  }
}

/** Successive entries, packed. */
class Pack {
  readonly first: LogIndex;
  readonly #terms: readonly Term[];
  /** The commands, one after the other. */
  readonly #commands: Buffer;
  /** Where the command of each entry ends. */
  readonly #commandEnds: readonly number[];
  /** The payloads of entries without a command. */
  readonly #others: ReadonlyMap<LogIndex, Payload>;

  /** `entries`: at least one. */
  constructor(entries: readonly Entry[]) {
    const commands: Buffer[] = [];
    const commandEnds: number[] = [];
    const others = new Map<LogIndex, Payload>();
    let end = 0;
    for (const { index, payload } of entries) {
      if (payload.kind === "command") {
        commands.push(payload.command);
        end += payload.command.length;
      } else others.set(index, payload);
      commandEnds.push(end);
    }
    this.first = defined(entries[0], "there is an entry").index;
    this.#terms = entries.map(({ term }) => term);
    this.#commands = Buffer.concat(commands);
    this.#commandEnds = commandEnds;
    this.#others = others;
  }

  /** The index after the last entry. */
  get end(): LogIndex {
    return this.first + this.#terms.length;
  }

  get(index: LogIndex): Entry {
    const at = index - this.first;
    const term = defined(this.#terms[at], "the entry is in the pack");
    const command = this.#commands.subarray(this.#commandEnds[at - 1] ?? 0, this.#commandEnds[at]);
    return { index, term, payload: this.#others.get(index) ?? { kind: "command", command } };
  }

  /** Returns the entries before `index`. */
  entriesBefore(index: LogIndex): Entry[] {
    return Array.from({ length: index - this.first }, (_, at) => this.get(this.first + at));
  }
}
