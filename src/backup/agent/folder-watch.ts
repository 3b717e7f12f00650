/**
 * Watches the archive folder of a running backup. It detects changed objects, which invalidate the last test restore
 * (rule K6 in RULES.md). It also detects when the archive holds several histories and it is unclear which one to
 * restore (rule K7).
 */
import { RaftKvError } from "../../base/errors.ts";
import type { ArchiveObject, ArchivedHistory } from "../archive/catalogue.ts";
import { MissingArchiveKeyError } from "../objects/encryption.ts";
import { type ObjectStore, ArchiveVolumeChangedError } from "../objects/object-store.ts";
import { listArchivedHistories, readArchivedHistory } from "../archive/archive-objects.ts";
import type { HistoryName } from "../archive/layout.ts";
import { hasDivergedObjects, type AppliedLineage } from "../archive/ancestry.ts";
import { findHistoryReplacedByEmptyCluster } from "../archive/emptied.ts";
import { adviceOnChoosingHistory, historyIdWithBranch } from "../archive/choice-advice.ts";
import type { BackupAgentDependencies } from "./agent-parts.ts";
import { recordClusterWasNotReplaced } from "./continuation.ts";

/**
 * A listing of the folder does not show which key encrypted an object. So the agent tries to decrypt a sample of the
 * new or changed objects: up to this many per object kind (base or log).
 */
const MAX_TRIAL_DECRYPTIONS_PER_KIND = 3;
/** The agent stops reporting a key conflict once this many listings in a row found no new object whose key it lacks. */
const LISTINGS_TO_CLEAR_ENCRYPTION_CONFLICT = 3;

/** The problem that is reported when two agents use different encryption keys. It completes the sentence "The archive …". */
export const ENCRYPTION_KEY_CONFLICT_TEXT =
  "gets objects that the key of one of its agents does not open: give all agents the same keys";

export class ArchiveFolderMonitor {
  /** What the last `checkForLostOrAmbiguousHistory` has found, as fields of the agent's report. */
  warningsAboutOtherHistories: { readonly lostHistory?: string; readonly choice?: string } = {};
  #lastLoggedAdvice: string | null = null;
  readonly #store: ObjectStore;
  /** The size and modification time of each object in the last listing, by object name. */
  #sizeAndMtimeByObjectName: ReadonlyMap<string, string> | null = null;
  #listingsSinceEncryptionConflict = Infinity;
  #hasUncheckedRemount = false;

  constructor(store: ObjectStore) {
    this.#store = store;
  }

  /** Whether another agent is overwriting this agent's objects, using an encryption key that this agent lacks. */
  get hasEncryptionKeyConflict(): boolean {
    return this.#listingsSinceEncryptionConflict < LISTINGS_TO_CLEAR_ENCRYPTION_CONFLICT;
  }

  /**
   * Lists the archive folder to which this agent writes.
   *
   * If a different volume is now mounted at the archive's path, the agent accepts it only if it has the snapshot `base`
   * and its log agrees with `lineage`. Resolves to null if the volume is not accepted.
   */
  async listOwnFolder(
    { clusterId, branch }: HistoryName,
    base: string | null,
    lineage: AppliedLineage,
  ): Promise<ArchivedHistory | null> {
    try {
      return await readArchivedHistory(this.#store, clusterId, branch);
    } catch (error) {
      if (!(error instanceof ArchiveVolumeChangedError)) throw error;
    }
    const found = (await listArchivedHistories(this.#store)).find(({ objects }) =>
      objects.some(({ name }) => name === base),
    );
    if (found === undefined || hasDivergedObjects(found, lineage)) return null;
    this.#store.acknowledgeVolumeChange?.();
    this.#hasUncheckedRemount = true;
    return found;
  }

  /** Resolves to whether an object has changed since its upload or the last listing, or a new object is unreadable. */
  async checkForAlteredOrUnreadableObjects(listing: readonly ArchiveObject[]): Promise<boolean> {
    const objects = listing.filter(({ kind }) => kind !== "hash");
    const before = this.#sizeAndMtimeByObjectName;
    this.#sizeAndMtimeByObjectName = new Map(objects.map((each) => [each.name, fingerprintOf(each)]));
    if (before === null) return false;
    if (this.#hasUncheckedRemount) {
      this.#hasUncheckedRemount = false;
      return true;
    }
    const changed = objects.filter((each) => before.get(each.name) !== fingerprintOf(each));
    const sample = [...Map.groupBy(changed, ({ kind }) => kind).values()].flatMap((all) =>
      all.slice(-MAX_TRIAL_DECRYPTIONS_PER_KIND),
    );
    const errors = await Promise.all(sample.map(({ name }) => this.#probeForReadError(name)));
    const isLocked = errors.some((error) => error instanceof MissingArchiveKeyError);
    this.#listingsSinceEncryptionConflict = isLocked ? 0 : this.#listingsSinceEncryptionConflict + 1;
    const isAltered = ({ name, size }: ArchiveObject): boolean =>
      before.has(name) || size === 0 || size !== (this.#store.uploadedSize?.(name) ?? size);
    return errors.some((error) => error !== null && error.code !== "unavailable") || changed.some(isAltered);
  }

  /**
   * Compares this cluster's history (`own`) with the other histories in the archive, each of which has its own folder.
   * Records two problems in `warningsAboutOtherHistories`:
   * - `lostHistory`: this cluster started empty and replaced a cluster whose keys are still in the archive.
   * - `choice`: a restore has several histories to choose from, so it needs --from-cluster to select this one.
   */
  async checkForLostOrAmbiguousHistory(
    parts: BackupAgentDependencies,
    own: ArchivedHistory,
    isRunning: () => Promise<boolean>,
  ): Promise<void> {
    const { log, archiveCliArguments = [this.#store.location] } = parts;
    const all = await recordClusterWasNotReplaced(parts, own, isRunning);
    const lost = own.markers.some(({ kind }) => kind === "origin")
      ? findHistoryReplacedByEmptyCluster(all, own)
      : null;
    const choice = adviceOnChoosingHistory(own, all, archiveCliArguments);
    this.warningsAboutOtherHistories = {
      ...(lost !== null && { lostHistory: historyIdWithBranch(lost) }),
      ...(choice !== null && { choice }),
    };
    if (own.spans.length === 0 || choice === this.#lastLoggedAdvice) return;
    this.#lastLoggedAdvice = choice;
    if (choice === null) log.info("a restore needs no --from-cluster any more");
    else log.warn(`the archive ${choice}`);
  }

  async #probeForReadError(name: string): Promise<RaftKvError | null> {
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

function fingerprintOf({ size, modifiedMs }: ArchiveObject): string {
  return `${size} ${modifiedMs}`;
}
