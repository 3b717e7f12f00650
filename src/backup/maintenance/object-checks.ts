import { RaftKvError } from "../../base/errors.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { Entry } from "../../engine/raft/entry.ts";
import { readLogObject } from "../archive/archive-objects.ts";
import type { BaseSnapshotObject, ListedObject, LogObject } from "../archive/catalogue.ts";
import { MissingObjectError, type ObjectStore } from "../objects/object-store.ts";
import { MissingArchiveKeyError } from "../objects/encryption.ts";

/**
 * Verifies an object, such as a merged log, before maintenance deletes the objects that it makes redundant. Remembers
 * damaged objects.
 */
export class ObjectIntegrityChecker {
  /** The names of the objects that were damaged or unreadable. */
  readonly damagedOrUnreadableObjects = new Set<string>();
  /** The first store error of this maintenance round, or null. The failed operation is retried in the next round. */
  firstObjectStoreError: RaftKvError | null = null;
  readonly #store: ObjectStore;
  readonly #log: Logger;
  readonly #damagedObjectNames = new Set<string>();

  constructor(store: ObjectStore, log: Logger) {
    this.#store = store;
    this.#log = log;
  }

  isDamaged({ name }: ListedObject): boolean {
    return this.#damagedObjectNames.has(name);
  }

  /** Clears the damage mark of an object that was rewritten. */
  unmarkAsDamaged(name: string): void {
    this.#damagedObjectNames.delete(name);
  }

  /** Resolves to null if the object is damaged, unreadable or gone. */
  tryReadEntries(log: LogObject): Promise<readonly Entry[] | null> {
    return this.#tryReadObject(log, () => readLogObject(this.#store, log));
  }

  async isIntact(base: BaseSnapshotObject): Promise<boolean> {
    const readToEnd = async (): Promise<number> => {
      let bytes = 0;
      for await (const chunk of this.#store.get(base.name)) bytes += chunk.length;
      return bytes;
    };
    return (await this.#tryReadObject(base, readToEnd)) !== null;
  }

  async #tryReadObject<T>(object: ListedObject, read: () => Promise<T>): Promise<T | null> {
    if (this.isDamaged(object)) return null;
    try {
      return await read();
    } catch (error) {
      // A missing object is not damage: another agent removed it after the listing.
      if (error instanceof MissingObjectError) return null;
      if (!(error instanceof RaftKvError)) throw error;
      this.damagedOrUnreadableObjects.add(object.name);
      if (error.code !== "corruption") {
        if (!(error instanceof MissingArchiveKeyError)) this.firstObjectStoreError ??= error;
        return null;
      }
      this.#damagedObjectNames.add(object.name);
      this.#log.warn('the archive has a damaged object: run "raftkv backup verify"', {
        error: error.message,
      });
      return null;
    }
  }
}
