/**
 * Removes an element from a short list. Returns false if it was not there.
 *
 * Per-call state is kept in lists to save memory. A Set or Map replaces its table after a few deletions, and each old table
 * refers to the next one: all of them, with their elements, stay until a full garbage collection.
 */
export function remove<T>(list: T[], element: T): boolean {
  const at = list.indexOf(element);
  if (at === 0) list.shift();
  else if (at > 0) list.splice(at, 1);
  return at >= 0;
}
