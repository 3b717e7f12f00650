/** Bun's reports give no reason for a skipped test, so the reason is a label at the end of the test's name. */

/** `make test-long` selects its tests by this label. */
export const LONG_LABEL = "[long]";
const NEED_LABEL = / \[(needs [^\]]+)\]/;

export function needLabel(what: string): string {
  return `[needs ${what}]`;
}

/** Returns the text of the `needLabel` in a name, or null if there is none. */
export function needIn(name: string): string | null {
  return NEED_LABEL.exec(name)?.[1] ?? null;
}

/** Returns the name that the test has in a run that meets its need. */
export function withoutNeed(name: string): string {
  return name.replace(NEED_LABEL, "");
}
