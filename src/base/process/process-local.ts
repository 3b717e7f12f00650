/**
 * State that belongs to one operating-system process, such as its queue of socket writes. The simulator runs many
 * processes in one, and they would share a plain module variable.
 */

type ProcessLocalValues = Map<object, unknown>;

let valuesOfSimulatedProcess: (() => ProcessLocalValues | undefined) | null = null;

/** Lets the simulator give each process its own values. `find` returns undefined outside a simulated process. */
export function separateProcessLocalsBy(find: () => ProcessLocalValues | undefined): void {
  valuesOfSimulatedProcess = find;
}

export class ProcessLocal<T extends object> {
  readonly #create: () => T;
  #value: T | null = null;

  /** `create` runs at the first use in each process. */
  constructor(create: () => T) {
    this.#create = create;
  }

  get(): T {
    const simulated = valuesOfSimulatedProcess?.();
    if (simulated !== undefined) return simulated.getOrInsertComputed(this, this.#create) as T;
    return (this.#value ??= this.#create());
  }
}
