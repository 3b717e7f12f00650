/**
 * Mirrors several prefixes, and reads them all at one revision. Each has a watch of its own, so at any moment one mirror
 * may have a transaction that another still lacks.
 */
import type { FailoverConnection } from "../../../../client/core/connection.ts";
import type { KvError } from "../../../../client/core/errors.ts";
import { LiveMirror } from "../../../../client/sdk/reading/mirror.ts";
import type { MirrorChange } from "../../../../client/sdk/types.ts";
import { BYTES_CODEC } from "../../../../client/sdk/values.ts";
import type { Keys } from "./template.ts";

export interface KeysAtRevision {
  readonly keys: Keys;
  readonly revision: number;
}

export class MirroredPrefixes implements AsyncDisposable {
  readonly #mirrors: readonly LiveMirror<Uint8Array>[];

  private constructor(mirrors: readonly LiveMirror<Uint8Array>[]) {
    this.#mirrors = mirrors;
  }

  /** Rejects with KvError. */
  static async open(
    connection: FailoverConnection,
    prefixes: readonly string[],
    signal: AbortSignal,
  ): Promise<MirroredPrefixes> {
    await using opened = new AsyncDisposableStack();
    const mirrors: LiveMirror<Uint8Array>[] = [];
    for (const prefix of prefixes)
      mirrors.push(opened.use(await LiveMirror.open(connection, { prefix, signal }, BYTES_CODEC)));
    opened.move();
    return new MirroredPrefixes(mirrors);
  }

  get isInTouch(): boolean {
    return this.#mirrors.every((mirror) => mirror.isInTouch);
  }

  get error(): KvError | undefined {
    return this.#mirrors.find((mirror) => mirror.error !== undefined)?.error;
  }

  /** Calls the listener when keys, `isInTouch` or `error` may have changed. */
  onChange(listener: () => void): void {
    for (const mirror of this.#mirrors) mirror.onChange(listener);
  }

  /**
   * Waits until all mirrors have reached the newest one's revision, and takes back what they have received beyond it.
   * Rejects with KvError.
   */
  async read(): Promise<KeysAtRevision> {
    for (;;) {
      const revision = Math.max(...this.#mirrors.map((mirror) => mirror.revision));
      const laterChanges: (readonly MirrorChange<Uint8Array>[])[] = [];
      using listeners = new DisposableStack();
      for (const mirror of this.#mirrors)
        listeners.defer(
          mirror.onChange((changes) => mirror.revision > revision && laterChanges.push(changes)),
        );
      await Promise.all(this.#mirrors.map((mirror) => mirror.reach(revision)));
      // A mirror that has listed its keys again has skipped revisions.
      if (this.#mirrors.some((mirror) => mirror.listedRevision > revision)) continue;
      const keys = new Map(this.#mirrors.flatMap((mirror) => [...mirror]));
      for (const { key, previous } of laterChanges.flat().toReversed())
        if (previous === undefined) keys.delete(key);
        else keys.set(key, previous);
      return { keys, revision };
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#mirrors.map((mirror) => mirror.close()));
  }
}
