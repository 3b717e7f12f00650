/** Formats the shell commands that health messages suggest. */

/** The connection flags to append to suggested `raftkv` and `etcdctl` commands. They never contain a password. */
export interface SuggestedConnectionFlags {
  readonly raftkv: readonly string[];
  readonly etcdctl: readonly string[];
}

/** Used for suggested commands in the dashboard, probes and events, where it is unknown how the operator connects. */
export const NO_CONNECTION_FLAGS: SuggestedConnectionFlags = { raftkv: [], etcdctl: [] };

type CommandArguments = readonly (string | number)[];

export function raftkvCommandText(flags: SuggestedConnectionFlags, ...words: CommandArguments): string {
  return quotedCommand("raftkv", ...words, ...flags.raftkv);
}

export function etcdctlCommandText(flags: SuggestedConnectionFlags, ...words: CommandArguments): string {
  return quotedCommand("etcdctl", ...words, ...flags.etcdctl);
}

/** Returns a shell-escaped command in double quotes, for use within a sentence. */
export function quotedCommand(...words: CommandArguments): string {
  return `"${words.map(String).map(shellEscape).join(" ")}"`;
}

export function shellEscape(text: string): string {
  return /^[\w=,.:/@+-]+$/.test(text) ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`;
}

/** Returns advice on freeing space in the store. */
export function freeSpaceAdvice(flags: SuggestedConnectionFlags, revision: number | undefined): string {
  const compact = revision === undefined ? "A compaction" : etcdctlCommandText(flags, "compact", revision);
  return `${raftkvCommandText(flags, "du")} shows which keys take the space. ${compact} frees that of the keys deleted so far, and loses the history.`;
}

/** Returns the command that saves the data of a stopped member. */
export function offlineBackupCommand(directory: string): string {
  return quotedCommand("raftkv", "snapshot", "save", "member.backup", "--data-dir", directory);
}
