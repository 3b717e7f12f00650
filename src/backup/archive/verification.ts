/**
 * Verifies that an archive can be restored: reads every object, applies every entry, and compares the states with the
 * stored hashes and with each later base.
 */
import { isCorruptionError } from "../../base/errors.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { readArchivedHistory, readStateHash, readLogObject } from "./archive-objects.ts";
import { withoutDamagedObjects } from "./archived-state.ts";
import type { ArchivedHistory, StateHashObject, LogObject } from "./catalogue.ts";
import { archivePositionText } from "./coverage-text.ts";
import type { ArchivePosition } from "./layout.ts";
import type { DamageByObjectName } from "./log-reading.ts";
import { ArchiveReplay, type ArchiveReadContext } from "./replay.ts";
import { markObjectsPastForkAsDamaged } from "./forks.ts";

export interface ArchiveVerificationResult {
  /** The archived history without its damaged objects, which is the part that can still be restored. */
  readonly undamagedHistory: ArchivedHistory;
  /** One line for each damaged object, and for each restored state that does not match what the cluster had at that index. */
  readonly problems: readonly string[];
  /** The number of restored states whose hash matched the hash that the cluster had computed. */
  readonly hashVerifiedStateCount: number;
  readonly lastPositionWithMatchingHash: ArchivePosition | null;
  /** The last restorable state, or null if nothing can be restored. */
  readonly lastRestoredState: (ArchivePosition & { readonly keys: number; readonly hash: string }) | null;
}

/**
 * Verifies the objects in `listed`. Holds only one restored state in memory at a time. The result reports any damage,
 * and the promise rejects on any other error.
 */
export async function verifyArchivedHistory(
  reading: ArchiveReadContext,
  listed: ArchivedHistory,
): Promise<ArchiveVerificationResult> {
  // An object can look damaged merely because a backup agent has merged it into a larger one and deleted it. In that
  // case, verify again with a new listing.
  for (let cluster = listed, attempt = 1; ; attempt++) {
    const verifier = new ArchiveVerifier(reading, cluster);
    const verification = await verifier.run();
    if (verifier.damagedObjects.size === 0 || attempt === MAX_VERIFICATION_ATTEMPTS) return verification;
    cluster = await readArchivedHistory(reading.store, cluster.clusterId, cluster.branch);
    const names = new Set(cluster.objects.map(({ name }) => name));
    if (verifier.damagedObjects.keys().every((name) => names.has(name))) return verification;
  }
}

const MAX_VERIFICATION_ATTEMPTS = 3;

class ArchiveVerifier {
  readonly damagedObjects: DamageByObjectName = new Map();
  readonly #readContext: ArchiveReadContext;
  readonly #history: ArchivedHistory;
  readonly #logObjects: readonly LogObject[];
  /** The objects that were read to their end. */
  readonly #fullyReadObjects = new Set<string>();
  readonly #hashMismatches: string[] = [];
  readonly #positionsWithMatchingHash: ArchivePosition[] = [];
  #lastRestoredState: ArchiveVerificationResult["lastRestoredState"] = null;

  constructor(reading: ArchiveReadContext, cluster: ArchivedHistory) {
    const { store } = reading;
    const checked = this.#fullyReadObjects;
    async function* get(name: string, unpackWhen?: Promise<void>): AsyncGenerator<Uint8Array> {
      yield* store.get(name, unpackWhen);
      checked.add(name);
    }
    this.#readContext = {
      ...reading,
      store: { location: store.location, get, list: (prefix) => store.list(prefix) },
    };
    this.#history = cluster;
    this.#logObjects = cluster.objects
      .filter((each) => each.kind === "log")
      .toSorted((a, b) => a.firstIndex - b.firstIndex);
  }

  async run(): Promise<ArchiveVerificationResult> {
    await markObjectsPastForkAsDamaged(this.#readContext.store, this.#history, this.damagedObjects);
    const bases = withoutDamagedObjects(this.#history, this.damagedObjects).objects.filter(
      (each) => each.kind === "base",
    );
    let replay: ArchiveReplay | null = null;
    try {
      for (const base of bases) {
        if (replay !== null) await this.#replayUpTo(replay, base.index);
        const next = await ArchiveReplay.open(this.#readContext, base, this.damagedObjects);
        if (next === null) continue;
        const former: ArchiveReplay | null = replay;
        replay = next;
        await former?.[Symbol.asyncDispose]();
        if (this.#lastRestoredState?.index === base.index)
          this.#compareStateHash(this.#lastRestoredState, next.computeStateHash(), base.name);
      }
      if (replay !== null) await this.#replayUpTo(replay, Infinity);
    } finally {
      await replay?.[Symbol.asyncDispose]();
    }
    await this.#verifyUnreadObjects();
    return {
      undamagedHistory: withoutDamagedObjects(this.#history, this.damagedObjects),
      problems: [...new Set(this.damagedObjects.values()), ...this.#hashMismatches],
      hashVerifiedStateCount: this.#positionsWithMatchingHash.length,
      lastPositionWithMatchingHash: this.#positionsWithMatchingHash.at(-1) ?? null,
      lastRestoredState: this.#lastRestoredState,
    };
  }

  /**
   * Replays the log up to `index`, and checks the state against the last archived hash in that range. Earlier hashes
   * are not compared: hashing is slow, and a state that diverged earlier still differs at the last hash.
   */
  async #replayUpTo(replay: ArchiveReplay, index: LogIndex): Promise<void> {
    const from = replay.appliedPosition.index;
    const span = withoutDamagedObjects(this.#history, this.damagedObjects).spans.findLast(
      ({ first }) => first.index <= from,
    );
    const end = Math.min(index, span?.last.index ?? from);
    const stored = this.#history.objects.findLast(
      (each): each is StateHashObject => each.kind === "hash" && each.index >= from && each.index <= end,
    );
    const reach = (to: LogIndex): Promise<boolean> =>
      replay.replayUpTo(this.#logObjects, { kind: "entry", index: to }, this.damagedObjects);
    if (stored !== undefined && !this.#fullyReadObjects.has(stored.name) && (await reach(stored.index))) {
      const hash = await this.#readOrRecordDamage(
        stored.name,
        readStateHash(this.#readContext.store, stored),
      );
      if (hash !== null)
        this.#compareStateHash(
          { ...replay.appliedPosition, hash: replay.computeStateHash() },
          hash,
          stored.name,
        );
    }
    await reach(end);
    this.#lastRestoredState = {
      ...replay.appliedPosition,
      keys: replay.stateMachine.keyCount,
      hash: replay.computeStateHash(),
    };
  }

  #compareStateHash(
    { index, revision, timeMs, hash }: ArchivePosition & { readonly hash: string },
    expected: string,
    name: string,
  ): void {
    const mark = { index, revision, timeMs };
    if (hash === expected) return void this.#positionsWithMatchingHash.push(mark);
    const path = `${this.#readContext.store.location}/${name}`;
    this.#hashMismatches.push(
      `the state at ${archivePositionText(mark)} has the hash ${hash}, but ${path} has ${expected}`,
    );
  }

  /** Checks the objects that the replay did not read, because they are redundant or cannot be reached from a base snapshot. */
  async #verifyUnreadObjects(): Promise<void> {
    const { store, onProgress } = this.#readContext;
    for (const object of this.#history.objects) {
      if (
        object.kind === "base" ||
        this.#fullyReadObjects.has(object.name) ||
        this.damagedObjects.has(object.name)
      )
        continue;
      onProgress?.(`reading ${object.name}`);
      await this.#readOrRecordDamage<unknown>(
        object.name,
        object.kind === "log" ? readLogObject(store, object) : readStateHash(store, object),
      );
    }
  }

  async #readOrRecordDamage<T>(name: string, reading: Promise<T>): Promise<T | null> {
    try {
      return await reading;
    } catch (error) {
      if (!isCorruptionError(error)) throw error;
      this.damagedObjects.set(name, error.message);
      return null;
    }
  }
}
