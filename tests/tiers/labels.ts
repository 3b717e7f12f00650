/** Bun's reports give no reason for a skipped test, so the reason is a label at the end of the test's name. */

export const LONG_LABEL = "[long]";

export function needLabel(what: string): string {
  return `[needs ${what}]`;
}

/** Returns the text of the `needLabel` in a name, or null if there is none. */
export function needIn(name: string): string | null {
  return /\[(needs [^\]]+)\]/.exec(name)?.[1] ?? null;
}
