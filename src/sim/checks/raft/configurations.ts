import { votersOf, findMemberById, type Configuration } from "../../../engine/raft/configuration.ts";
import type { Entry, LogIndex, MemberId } from "../../../engine/raft/entry.ts";
import type { LogPosition } from "../../../engine/raft/snapshot-position.ts";
import type { ObservedNode } from "./raft-invariants.ts";

/** A configuration and the index of its log entry. The index is 0 for the bootstrap configuration. */
export interface IndexedConfiguration {
  readonly index: LogIndex;
  readonly configuration: Configuration;
}

const NO_CONFIGURATION: IndexedConfiguration = { index: 0, configuration: [] };

/** The configurations in the log of one server. */
interface RaftConfigurationsOfServer {
  /** The configuration that the server was created with. Only log entries after its `index` override it. */
  readonly configurationAtCreation: IndexedConfiguration;
  /** The log's configuration entries, by ascending index. Those before `firstLogIndex` are ignored. */
  configurationsInLog: IndexedConfiguration[];
  /** The position of the last log entry that `scanNewEntries` has read. */
  lastScannedPosition: LogPosition;
  firstLogIndex: LogIndex;
  /** Caches the result of `latestConfigurationOf`, which is needed after every event of a leader. `scanNewEntries` resets it to null. */
  cachedLatestConfiguration: IndexedConfiguration | null;
}

/**
 * Tracks the cluster's committed membership configurations, and the latest configuration in each server's log. It reads
 * the log entries instead of trusting the configuration that a server reports.
 */
export class ConfigurationTracker {
  /** The committed configurations by ascending index, starting with the bootstrap configuration. */
  readonly #committedConfigurations: IndexedConfiguration[];
  readonly #configurationsByServer = new Map<MemberId, RaftConfigurationsOfServer>();
  /**
   * Uncommitted configurations that were truncated from a log. They reappear if the server crashes before the
   * truncation is durable. Those of a starting server are kept here too, because its log has not been scanned yet.
   */
  #truncatedConfigurations: IndexedConfiguration[] = [];
  #commitIndex: LogIndex = 0;

  constructor(initial: Configuration) {
    this.#committedConfigurations = [{ index: 0, configuration: initial }];
  }

  /** The latest committed configuration. */
  get committedConfiguration(): Configuration {
    return this.#committedConfigurations.at(-1)?.configuration ?? [];
  }

  /** Returns the configuration as of a committed entry. */
  committedConfigurationAt(index: LogIndex): Configuration {
    return this.#committedConfigurations.findLast((placed) => placed.index <= index)?.configuration ?? [];
  }

  /** Records a committed entry. Call it once per entry, in log order. */
  onCommitted({ index, payload }: Entry): void {
    this.#commitIndex = index;
    if (payload.kind === "configuration")
      this.#committedConfigurations.push({ index, configuration: payload.configuration });
  }

  /** Starts tracking the log of server `id`. `initial` is the configuration with which its files were created. */
  onServerStarted(id: MemberId, initial: IndexedConfiguration): void {
    this.#keepUncommitted(this.#configurationsByServer.get(id)?.configurationsInLog ?? []);
    this.#configurationsByServer.set(id, {
      configurationAtCreation: initial,
      configurationsInLog: [],
      lastScannedPosition: { index: 0, term: 0 },
      firstLogIndex: 1,
      cachedLatestConfiguration: null,
    });
  }

  /** Forgets the log of server `id`, whose files are gone. */
  forgetServer(id: MemberId): void {
    this.#configurationsByServer.delete(id);
  }

  /** Reads the new entries in the log of a server. */
  scanNewEntries(node: ObservedNode): void {
    const { id, firstLogIndex, lastLogIndex } = node.status();
    const view = this.#configurationsByServer.get(id);
    if (view === undefined) return;
    view.firstLogIndex = firstLogIndex;
    view.cachedLatestConfiguration = null;
    const { lastScannedPosition } = view;
    const isIntact =
      lastScannedPosition.index === 0 || node.termAt(lastScannedPosition.index) === lastScannedPosition.term;
    if (!isIntact) {
      this.#keepUncommitted(view.configurationsInLog);
      view.configurationsInLog = [];
    }
    let index = Math.max(isIntact ? lastScannedPosition.index + 1 : 0, firstLogIndex);
    for (; index <= lastLogIndex; index += 1) {
      const { payload } = node.entryAt(index);
      if (payload.kind === "configuration")
        view.configurationsInLog.push({ index, configuration: payload.configuration });
    }
    view.lastScannedPosition = { index: lastLogIndex, term: node.termAt(lastLogIndex) ?? 0 };
  }

  #keepUncommitted(configurations: readonly IndexedConfiguration[]): void {
    this.#truncatedConfigurations = [...this.#truncatedConfigurations, ...configurations].filter(
      ({ index }) => index > this.#commitIndex,
    );
  }

  /** Returns the configuration that server `id` must use: the latest one in its log, whether committed or not. */
  latestConfigurationOf(id: MemberId): IndexedConfiguration {
    const view = this.#configurationsByServer.get(id);
    if (view === undefined) return NO_CONFIGURATION;
    return (view.cachedLatestConfiguration ??= this.#latestBefore(id, Infinity));
  }

  /**
   * Returns whether the latest configuration of server `id` is in its log, and not yet compacted into a snapshot. If
   * so, the simulator must not remove the log's tail unnoticed, because the configuration could be lost with it. In an
   * older configuration, the server might be the only voter and elect itself.
   */
  isLatestConfigurationStillInLog(id: MemberId): boolean {
    const view = this.#configurationsByServer.get(id);
    if (view === undefined) return false;
    const { configurationAtCreation, configurationsInLog, firstLogIndex } = view;
    return [configurationAtCreation, ...configurationsInLog].some(({ index }) => index >= firstLogIndex);
  }

  /** Returns the configuration that server `id` used before its latest one. */
  previousConfigurationOf(id: MemberId): IndexedConfiguration {
    return this.#latestBefore(id, this.latestConfigurationOf(id).index);
  }

  #latestBefore(id: MemberId, end: LogIndex): IndexedConfiguration {
    const view = this.#configurationsByServer.get(id);
    if (view === undefined) return NO_CONFIGURATION;
    const { configurationsInLog, firstLogIndex, configurationAtCreation } = view;
    const oldest = firstLogIndex === 1 ? configurationAtCreation.index + 1 : firstLogIndex;
    const latest = configurationsInLog.findLast(({ index }) => index < end && index >= oldest);
    if (latest !== undefined) return latest;
    if (firstLogIndex === 1) return configurationAtCreation;
    // Compacted entries are all committed, so the committed configuration applies.
    return { index: firstLogIndex - 1, configuration: this.committedConfigurationAt(firstLogIndex - 1) };
  }

  /**
   * Returns the index of the entry that added `member`, according to the log of server `id`. Returns 0 for a bootstrap
   * member.
   */
  indexOfEntryThatAddedMember(id: MemberId, member: MemberId): LogIndex {
    const { firstLogIndex = 1, configurationsInLog = [] } = this.#configurationsByServer.get(id) ?? {};
    const own = configurationsInLog.filter(({ index }) => index >= firstLogIndex);
    const older = this.#committedConfigurations.filter(({ index }) => index < (own[0]?.index ?? Infinity));
    const all = [...older, ...own];
    const without = all.findLastIndex(({ configuration }) => findMemberById(configuration, member) === null);
    return all[without + 1]?.index ?? 0;
  }

  /** Returns the voters of the latest configuration in the log of server `id`. */
  votersAccordingTo(id: MemberId): readonly MemberId[] {
    return votersOf(this.latestConfigurationOf(id).configuration);
  }

  /** Returns whether server `id` is in the committed configuration, or in a newer configuration in any server's log. */
  mayBecomeMember(id: MemberId): boolean {
    const { index } = this.#committedConfigurations.at(-1) ?? { index: 0 };
    const later = [...this.#configurationsByServer.keys()]
      .map((server) => this.latestConfigurationOf(server))
      .filter((placed) => placed.index > index);
    return [this.committedConfiguration, ...later.map(({ configuration }) => configuration)].some(
      (configuration) => findMemberById(configuration, id) !== null,
    );
  }

  /**
   * All configurations that are in effect or may still be committed. This includes truncated ones, because a crash
   * undoes a truncation that has not reached the disk.
   */
  get activeOrCommittableConfigurations(): readonly Configuration[] {
    const latest = [...this.#configurationsByServer.keys()].map((id) => this.latestConfigurationOf(id));
    const truncated = this.#truncatedConfigurations.filter(({ index }) => index > this.#commitIndex);
    return [
      this.committedConfiguration,
      ...[...latest, ...truncated].map(({ configuration }) => configuration),
    ];
  }
}

/** Formats a configuration like "[0 1 2 (3)]", with learners in parentheses. */
export function describeConfiguration(configuration: Configuration): string {
  const ids = configuration.map(({ id, voter }) => (voter ? `${id}` : `(${id})`));
  return `[${ids.join(" ")}]`;
}

export function isVoter(configuration: Configuration, id: MemberId): boolean {
  return findMemberById(configuration, id)?.voter === true;
}
