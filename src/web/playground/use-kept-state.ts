import { useState } from "preact/hooks";

const valuesByName = new Map<string, unknown>();

/** Works like `useState`, but the value outlasts its component, so that a view is unchanged when the user returns to it. */
export function useKeptState<T>(name: string, create: () => T): readonly [T, (value: T) => void] {
  const [, redraw] = useState({});
  if (!valuesByName.has(name)) valuesByName.set(name, create());
  const set = (value: T): void => {
    valuesByName.set(name, value);
    redraw({});
  };
  return [valuesByName.get(name) as T, set];
}
