/** Finds out how the line of shell in --check or --reload can be given the path of the file. */

/** Matches an escaped character, a quoted string, or a comment. */
const QUOTED_OR_COMMENT = /\\.|'[^']*'|"(?:\\.|[^"\\])*"|(?<=^|\s)#[^\n]*/gs;

/** Returns whether the shell expands $1 or $@ in the line. In single quotes, as in awk '{ print $1 }', it does not. */
export function usesPath(line: string): boolean {
  const expanded = line.replaceAll(QUOTED_OR_COMMENT, (part) =>
    part.startsWith('"') ? part.replaceAll(/\\./gs, "") : "",
  );
  return /\$\{?[1@*]/.test(expanded);
}

/** Returns whether the line is a single command without a comment, so that an appended word becomes its argument. */
export function isSingleCommand(line: string): boolean {
  const syntax = line.trim().replaceAll(QUOTED_OR_COMMENT, (part) => (part.startsWith("#") ? ";" : "_"));
  return !/[;|\n]|(?<![<>])&/.test(syntax);
}
