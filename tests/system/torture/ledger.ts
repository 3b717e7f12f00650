/**
 * Records every write and how it ended, and checks every read against that.
 *
 * Each key has one writer at a time, which numbers its writes from 1. A value contains its key and number, so a read
 * shows which write it returns. An acknowledged write must be visible from then on, or a later one. A write of unknown
 * outcome may be visible. A failed write must never be.
 */
import type { PutEnd } from "../../harness/kv-client.ts";

interface Write {
  readonly bytes: number;
  end: PutEnd | "pending";
}

export interface PendingWrite {
  readonly key: string;
  /** From 1, per key. */
  readonly number: number;
  readonly value: string;
}

export class Ledger {
  /** Write n of a key is at index n - 1. */
  readonly #writes = new Map<string, Write[]>();
  /** For each key, the number of the latest write that is known to be committed: acknowledged, or visible to a read. */
  readonly #committed = new Map<string, number>();
  readonly #counts: Record<PutEnd, number> = { ok: 0, unknown: 0, failed: 0 };

  /** Lost writes and wrong reads, one line each. */
  readonly errors: string[] = [];
  /** The number of checked reads. */
  reads = 0;

  get acknowledged(): number {
    return this.#counts.ok;
  }

  get unknown(): number {
    return this.#counts.unknown;
  }

  /** Begins the next write of the key. Its value has at least `bytes` bytes. */
  begin(key: string, bytes: number): PendingWrite {
    const writes = this.#writes.get(key) ?? [];
    this.#writes.set(key, writes);
    writes.push({ bytes, end: "pending" });
    return { key, number: writes.length, value: valueOf(key, writes.length, bytes) };
  }

  end({ key, number }: PendingWrite, end: PutEnd): void {
    const write = this.#writes.get(key)?.[number - 1];
    if (write?.end !== "pending") throw new RangeError(`write ${number} of ${key} is not pending`);
    write.end = end;
    this.#counts[end] += 1;
    if (end !== "ok") return;
    this.#setCommitted(key, number);
  }

  /** Returns the number of the latest write of each key that every later linearizable read must show. 0 means none. */
  allCommitted(): ReadonlyMap<string, number> {
    return new Map(Array.from(this.#writes.keys(), (key) => [key, this.committed(key)]));
  }

  /** Like `allCommitted`, for one key. */
  committed(key: string): number {
    return this.#committed.get(key) ?? 0;
  }

  /** Returns some key that was written, or null if there is none. */
  keyAt(index: number): string | null {
    const keys = [...this.#writes.keys()];
    return keys[index % keys.length] ?? null;
  }

  /**
   * Checks a read of `value`, which is null for a missing key. Returns the number of the write that it shows, or 0.
   * It is an error if the value was never written, or is older than write `atLeast`. `where` names the server.
   */
  checkRead(key: string, value: string | null, atLeast: number, where: string): number {
    this.reads += 1;
    const number = value === null ? 0 : this.#numberOf(key, value);
    if (number === null) {
      this.errors.push(`${where}: ${key} has the value ${shorten(value)}, which was never written`);
      return 0;
    }
    if (number < atLeast) {
      this.errors.push(`${where}: ${key} shows write ${number} after write ${atLeast} was committed`);
    }
    this.#setCommitted(key, number);
    return number;
  }

  /** Returns null if the value cannot be visible. */
  #numberOf(key: string, value: string): number | null {
    const number = Number(value.slice(key.length + 1, value.indexOf("#", key.length + 1)));
    const write = this.#writes.get(key)?.[number - 1];
    if (write === undefined || write.end === "failed") return null;
    return value === valueOf(key, number, write.bytes) ? number : null;
  }

  #setCommitted(key: string, number: number): void {
    this.#committed.set(key, Math.max(number, this.committed(key)));
  }
}

function valueOf(key: string, number: number, bytes: number): string {
  return `${key}#${number}#`.padEnd(bytes, "0123456789abcdef");
}

function shorten(value: string | null): string {
  return JSON.stringify(value === null || value.length <= 60 ? value : `${value.slice(0, 60)}…`);
}
