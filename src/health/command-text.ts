/** Formats the shell commands that health messages suggest. */

/** The connection flags to append to suggested `raftkv` and `etcdctl` commands. They never contain a password. */
export interface CallFlags {
  readonly raftkv: readonly string[];
  readonly etcdctl: readonly string[];
}

/** No connection flags, for the dashboard, probes and events, where the reader's way to connect is unknown. */
export const NO_FLAGS: CallFlags = { raftkv: [], etcdctl: [] };

type Words = readonly (string | number)[];

export function raftkv(flags: CallFlags, ...words: Words): string {
  return quotedCommand("raftkv", ...words, ...flags.raftkv);
}

export function etcdctl(flags: CallFlags, ...words: Words): string {
  return quotedCommand("etcdctl", ...words, ...flags.etcdctl);
}

/** Returns a shell-escaped command in double quotes, for use within a sentence. */
export function quotedCommand(...words: Words): string {
  return `"${words.map(String).map(shellWord).join(" ")}"`;
}

export function shellWord(text: string): string {
  return /^[\w=,.:/@+-]+$/.test(text) ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`;
}

/** Returns advice on freeing space in the store. */
export function spaceAdvice(flags: CallFlags, revision: number | undefined): string {
  const compact = revision === undefined ? "A compaction" : etcdctl(flags, "compact", revision);
  return `${raftkv(flags, "du")} shows which keys take the space. ${compact} frees that of the keys deleted so far, and loses the history.`;
}

/** Returns the command that saves the data of a stopped member. */
export function saveCommand(directory: string): string {
  return quotedCommand("raftkv", "snapshot", "save", "member.backup", "--data-dir", directory);
}
