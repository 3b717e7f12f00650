import editDistance from "damerau-levenshtein";

/** Maps command names from other tools to RaftKV's, for suggestions. */
const SYNONYMS: ReadonlyMap<string, string> = new Map([
  ["defrag", "compact"],
  ["stop", "stop-server"],
  ["kill", "stop-server"],
  ["shutdown", "stop-server"],
  ["restart", "start-server"],
  ["start", "--start 3"],
  ["run", "--start 3"],
  ["serve", "--start 3"],
  ["frontend", "--mode frontend"],
  ["server", "--mode server"],
]);

/** Limits the work for a long value that was typed in place of a name. */
const MAX_COMPARED_LENGTH = 100;

/** Returns a "Did you mean" suffix for an error message, with the most similar of `names`; "" if none is similar. */
export function didYouMeanSuffix(typed: string, names: readonly string[]): string {
  const word = SYNONYMS.get(typed) ?? typed.slice(0, MAX_COMPARED_LENGTH).toLowerCase();
  const allowed = word.replace(/^--/, "").length > 4 ? 2 : 1;
  const [nearest] = names
    .map((name) => ({ name, edits: editDistance(word, name).steps }))
    .filter(({ name, edits }) => edits <= allowed || (word.length > 2 && name.startsWith(word)))
    .toSorted((a, b) => a.edits - b.edits);
  return nearest === undefined ? "" : `. Did you mean "${nearest.name}"?`;
}
