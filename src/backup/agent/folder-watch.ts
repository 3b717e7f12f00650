/**
 * Checks the listings of a history's folder for changes that invalidate the last test restore (rule K6), and for other
 * histories that make a restore ambiguous (rule K7).
 */
import { RaftKvError } from "../../base/errors.ts";
import type { ArchiveObject, HistoryCatalogue } from "../archive/catalogue.ts";
import { MissingKey } from "../objects/encryption.ts";
import { type ObjectStore, ReplacedArchive } from "../objects/object-store.ts";
import { readCatalogue, readHistoryCatalogue } from "../archive/archive-objects.ts";
import type { HistoryName } from "../archive/layout.ts";
import { hasForeignPart, type AppliedLineage } from "../archive/ancestry.ts";
import { emptiedHistory } from "../archive/emptied.ts";
import { choiceAdvice, exactId } from "../archive/choice-advice.ts";
import type { AgentParts } from "./agent-parts.ts";
import { noteSurvival } from "./continuation.ts";

/** How many new objects of each kind are opened. Size alone does not reveal an overwrite with another encryption key. */
const SAMPLE = 3;
/** An agent with another encryption key counts as gone after this many listings without a new object from it. */
const RIVAL_LISTINGS = 3;

/** Completes the message "The archive …". */
export const RIVAL =
  "gets objects that the key of one of its agents does not open: give all agents the same keys";

export class FolderWatch {
  /** What the last `lookAtOthers` has found, as fields of the agent's report. */
  others: { readonly lostHistory?: string; readonly choice?: string } = {};
  #loggedChoice: string | null = null;
  readonly #store: ObjectStore;
  /** The size and the time of each object of the last listing. */
  #stamps: ReadonlyMap<string, string> | null = null;
  #listingsSinceRival = Infinity;
  #isRemounted = false;

  constructor(store: ObjectStore) {
    this.#store = store;
  }

  /** Whether another agent is overwriting this agent's objects, using an encryption key that this agent lacks. */
  get hasRival(): boolean {
    return this.#listingsSinceRival < RIVAL_LISTINGS;
  }

  /** Lists the history's folder. Resolves to null if a newly mounted volume lacks `base` or has a diverging history. */
  async list(
    { clusterId, branch }: HistoryName,
    base: string | null,
    lineage: AppliedLineage,
  ): Promise<HistoryCatalogue | null> {
    try {
      return await readHistoryCatalogue(this.#store, clusterId, branch);
    } catch (error) {
      if (!(error instanceof ReplacedArchive)) throw error;
    }
    const found = (await readCatalogue(this.#store)).find(({ objects }) =>
      objects.some(({ name }) => name === base),
    );
    if (found === undefined || hasForeignPart(found, lineage)) return null;
    this.#store.acceptVolume?.();
    this.#isRemounted = true;
    return found;
  }

  /** Resolves to whether an object is not as it was uploaded or last listed, or a new one does not open. */
  async findsHarm(listing: readonly ArchiveObject[]): Promise<boolean> {
    const objects = listing.filter(({ kind }) => kind !== "hash");
    const before = this.#stamps;
    this.#stamps = new Map(objects.map((each) => [each.name, stampOf(each)]));
    if (before === null) return false;
    if (this.#isRemounted) {
      this.#isRemounted = false;
      return true;
    }
    const changed = objects.filter((each) => before.get(each.name) !== stampOf(each));
    const sample = [...Map.groupBy(changed, ({ kind }) => kind).values()].flatMap((all) =>
      all.slice(-SAMPLE),
    );
    const errors = await Promise.all(sample.map(({ name }) => this.#errorOfOpening(name)));
    const isLocked = errors.some((error) => error instanceof MissingKey);
    this.#listingsSinceRival = isLocked ? 0 : this.#listingsSinceRival + 1;
    const isAltered = ({ name, size }: ArchiveObject): boolean =>
      before.has(name) || size === 0 || size !== (this.#store.uploadedSize?.(name) ?? size);
    return errors.some((error) => error !== null && error.code !== "unavailable") || changed.some(isAltered);
  }

  /** Checks whether this cluster started empty in place of an archived one, and whether a restore needs --from-cluster. */
  async lookAtOthers(
    parts: AgentParts,
    own: HistoryCatalogue,
    isRunning: () => Promise<boolean>,
  ): Promise<void> {
    const { log, archiveArguments = [this.#store.location] } = parts;
    const all = await noteSurvival(parts, own, isRunning);
    const lost = own.notes.some(({ kind }) => kind === "origin") ? emptiedHistory(all, own) : null;
    const choice = choiceAdvice(own, all, archiveArguments);
    this.others = {
      ...(lost !== null && { lostHistory: exactId(lost) }),
      ...(choice !== null && { choice }),
    };
    if (own.spans.length === 0 || choice === this.#loggedChoice) return;
    this.#loggedChoice = choice;
    if (choice === null) log.info("a restore needs no --from-cluster any more");
    else log.warn(`the archive ${choice}`);
  }

  async #errorOfOpening(name: string): Promise<RaftKvError | null> {
    const chunks = this.#store.get(name)[Symbol.asyncIterator]();
    try {
      await chunks.next();
      await chunks.return?.();
      return null;
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      return error;
    }
  }
}

function stampOf({ size, modifiedMs }: ArchiveObject): string {
  return `${size} ${modifiedMs}`;
}
