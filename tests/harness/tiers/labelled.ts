import type { describe, test } from "bun:test";

/** Returns a `test` or `describe` that appends `label` to every name, also through `each`. */
export function labelled<Declare extends typeof test | typeof describe>(
  declare: Declare,
  label: string,
): Declare {
  return new Proxy(declare, {
    apply: (target, _this, [name, ...rest]) =>
      Reflect.apply(target, undefined, [`${name} ${label}`, ...rest]),
    get: (target, key) => {
      if (key !== "each") throw new Error(`a test with the label ${label} has no "${String(key)}"`);
      return (table: unknown[]) => labelled(Reflect.apply(target.each, target, [table]), label);
    },
  });
}
