/**
 * Removes an element from a short array. Returns false if it was not there.
 *
 * Short-lived state, such as that of a call, is kept in arrays because a Set or Map retains deleted elements. The
 * runtime replaces a Set's hash table after a few deletions, and each old table points to its successor. That chain of
 * tables, with their elements, is freed only by a full garbage collection.
 */
export function remove<T>(list: T[], element: T): boolean {
  const at = list.indexOf(element);
  if (at === 0) list.shift();
  else if (at > 0) list.splice(at, 1);
  return at >= 0;
}
