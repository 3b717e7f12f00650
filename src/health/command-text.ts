/** Formats the shell commands that health messages suggest. */

/** The connection flags to append to suggested commands. They never contain a password. */
export type SuggestedConnectionFlags = readonly string[];

/** Used for suggested commands in the dashboard, probes and events, where it is unknown how the operator connects. */
export const NO_CONNECTION_FLAGS: SuggestedConnectionFlags = [];

type CommandArguments = readonly (string | number)[];

export function raftkvCommandText(flags: SuggestedConnectionFlags, ...words: CommandArguments): string {
  return quotedCommand("raftkv", ...words, ...flags);
}

/** Returns a kubectl command for the namespace in a pod's address, STATEFULSET-N.SERVICE.NAMESPACE.svc:PORT. */
export function kubectlCommandText(address: string, action: string, ...words: CommandArguments): string {
  const namespace = address.replace(/:\d+$/, "").split(".")[2];
  const location = namespace === undefined ? [] : ["-n", namespace];
  return quotedCommand("kubectl", ...action.split(" "), ...location, ...words);
}

/** Returns the name of the pod that has this address, or null if it is not the address of a StatefulSet's pod. */
export function podNameAt(address: string): string | null {
  return /^([^.]+)\.[^.]+\.[^.]+\.svc[.:]/.exec(address)?.[1] ?? null;
}

/** Returns a shell-escaped command in double quotes, for use within a sentence. */
export function quotedCommand(...words: CommandArguments): string {
  return `"${words.map(String).map(shellEscape).join(" ")}"`;
}

export function shellEscape(text: string): string {
  return /^[\w=,.:/@+-]+$/.test(text) ? text : `'${text.replaceAll("'", String.raw`'\''`)}'`;
}

/** Returns advice on freeing space in the store. */
export function freeSpaceAdvice(flags: SuggestedConnectionFlags): string {
  const compact = raftkvCommandText(flags, "compact");
  return `${raftkvCommandText(flags, "du")} shows which keys take the space. ${compact} frees that of deleted keys, and discards the history.`;
}

/**
 * Returns a `raftkv` command that builds the index of a member's files, and says where to run it. It needs about as
 * much memory as the member, so in the member's container it could get both killed.
 */
export function offlineCommandText(...words: CommandArguments): string {
  return `${quotedCommand("raftkv", ...words)} (if the member has a container, run it outside, on a copy of the files)`;
}

/** Returns the command that saves the data of a stopped member. */
export function offlineBackupCommand(directory: string, file: string = "member.backup"): string {
  return offlineCommandText("snapshot", "save", file, "--data-dir", directory);
}
