/** Parses the paths in config.ini, and expands a leading ~ or $HOME as a shell would. */
import { existsSync } from "node:fs";
import { homedir } from "node:os";
import type { ValueReader } from "./value-reader.ts";

const HOME_PREFIX_PATTERN = /^(?:~|\$HOME|\$\{HOME\})(?=\/|$)/;
const PATH_SYNTAX_HINT = "without quotes in it; a leading ~/ or $HOME/ is the only ~ or $ that is expanded";

/** The path of a file; "" for none. */
export const optionalPathReader: ValueReader<string> = {
  expected: `the path of a file, ${PATH_SYNTAX_HINT}`,
  read: parseAndExpandPath,
};

/**
 * Parses the path of the state directory. The value "memory" is accepted for compatibility. RaftKV always keeps its
 * state on disk, so that value selects the default directory.
 */
export const stateDirectoryPathReader: ValueReader<string> = {
  expected: `the path of a directory, ${PATH_SYNTAX_HINT}`,
  read(text) {
    if (text === "") return null;
    return text === "memory" ? "raft_state" : parseAndExpandPath(text);
  },
};

function parseAndExpandPath(text: string): string | null {
  if (/["'\p{Cc}]/u.test(text)) return null;
  // Do not expand a path that exists as written. Releases up to 0.1 did not expand paths, so their data may be in a
  // directory that is literally named "~".
  if (!/^[~$]/.test(text) || existsSync(text)) return text;
  return HOME_PREFIX_PATTERN.test(text) ? text.replace(HOME_PREFIX_PATTERN, () => homedir()) : null;
}
