/** Reads the whole input of `raftkv import` before the first write, so that a bad record changes nothing. */
import { stat } from "node:fs/promises";
import type { ByteString } from "../base/byte-string.ts";
import { spoolDirectory } from "./backup-input.ts";
import { SpillFile } from "./batch-file.ts";
import { readImportFile } from "./import-file.ts";
import type { ImportLine } from "./records.ts";

/** Returns the input from its beginning, at each call. */
type ReadInput = () => AsyncIterable<Uint8Array>;

export interface CheckedImport {
  readonly warnings: readonly string[];
  /** The keys whose last record has a lease but no TTL. They are not written, because they would never expire. */
  readonly leasedKeys: ReadonlySet<ByteString>;
  /** The record to write that has the most bytes; null if there is none. */
  readonly largest: ImportLine | null;
  /** Yields the records to write, in order. */
  records(): AsyncIterable<readonly ImportLine[]>;
}

/** Opens a file, or stdin for "-". A pipe can be read only once, so it is copied to a temporary file that `cleanup` closes. */
export async function openImportInput(file: string, cleanup: AsyncDisposableStack): Promise<ReadInput> {
  if (file !== "-" && (await stat(file)).isFile()) return () => Bun.file(file).stream();
  const copy = cleanup.use(await SpillFile.create<Uint8Array>(spoolDirectory()));
  for await (const chunk of (file === "-" ? Bun.stdin : Bun.file(file)).stream()) await copy.append([chunk]);
  return async function* () {
    for await (const chunks of copy.batches()) yield* chunks;
  };
}

/** Checks every record of the input. Rejects with LineError for the first invalid one. */
export async function checkImport(read: ReadInput): Promise<CheckedImport> {
  const warnings: string[] = [];
  const leasedKeys = new Set<ByteString>();
  let largest: ImportLine | null = null;
  for await (const lines of readImportFile(read(), (warning) => warnings.push(warning))) {
    for (const line of lines) {
      if (line.hasLeaseWithoutTtl === true) {
        leasedKeys.add(line.key);
        continue;
      }
      leasedKeys.delete(line.key);
      if (largest === null || sizeOfLine(line) > sizeOfLine(largest)) largest = line;
    }
  }
  const isWritten = ({ key, hasLeaseWithoutTtl }: ImportLine): boolean =>
    hasLeaseWithoutTtl !== true && !leasedKeys.has(key);
  return {
    warnings,
    leasedKeys,
    largest: largest !== null && isWritten(largest) ? largest : null,
    async *records() {
      for await (const lines of readImportFile(read(), () => {})) yield lines.filter(isWritten);
    },
  };
}

export function sizeOfLine({ key, value }: ImportLine): number {
  return key.length + value.length;
}
