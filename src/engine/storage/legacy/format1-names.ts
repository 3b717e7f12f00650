/** The names of the files of format 1 in a server's directory. No later format uses them. */

/** The file that reserves disk space, so that a term and vote can still be saved on a full disk. It holds no data. */
export const FORMAT_1_RESERVE_FILE = "reserve";

export function isFormat1LogFile(name: string): boolean {
  return /^log-[0-9]{16}\.jsonl$/.test(name);
}

/** Returns whether the name is that of a log or snapshot file, finished or not. */
export function isFormat1DataFile(name: string): boolean {
  return isFormat1LogFile(name) || /^snapshot-[1-9][0-9]*\.json(\.tmp|\.part)?$/.test(name);
}

/** Returns the files in use among the sorted names of a directory: the newest snapshot, and the log in order. */
export function format1FilesInUse(names: readonly string[]): {
  readonly snapshot: string | null;
  readonly log: readonly string[];
} {
  const newest = Math.max(
    0,
    ...names.map((name) => Number(/^snapshot-([1-9][0-9]*)\.json$/.exec(name)?.[1] ?? 0)),
  );
  return { snapshot: newest === 0 ? null : `snapshot-${newest}.json`, log: names.filter(isFormat1LogFile) };
}
