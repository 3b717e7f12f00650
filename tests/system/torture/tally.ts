/** Counts for the reports. */

export function tally(kinds: readonly string[]): string {
  const groups = Object.entries(Object.groupBy(kinds.toSorted(), (kind) => kind));
  return listed(Object.fromEntries(groups.map(([kind, all = []]) => [kind, all.length])));
}

export function listed(counts: Readonly<Record<string, number>>): string {
  return Object.entries(counts)
    .map(([name, count]) => `${count} ${name}`)
    .join(", ");
}
