/**
 * Removes an element from a short array. Returns false if it was not there.
 *
 * Short-lived state, such as that of a call, is kept in arrays so that it is freed sooner. In a Set or Map, a deleted
 * element can stay in memory until the next full garbage collection: the runtime replaces the hash table after a few
 * deletions, and the old tables stay linked together and still reference their elements.
 */
export function remove<T>(list: T[], element: T): boolean {
  const at = list.indexOf(element);
  if (at === 0) list.shift();
  else if (at > 0) list.splice(at, 1);
  return at >= 0;
}
