import { votersOf, memberOf, type Configuration } from "../../../engine/raft/configuration.ts";
import type { Entry, LogIndex, MemberId } from "../../../engine/raft/entry.ts";
import type { SnapshotPosition } from "../../../engine/raft/snapshot-position.ts";
import type { ObservedNode } from "./raft-invariants.ts";

/** A configuration and the index of its log entry. The index is 0 for the bootstrap configuration. */
export interface IndexedConfiguration {
  readonly index: LogIndex;
  readonly configuration: Configuration;
}

const NO_CONFIGURATION: IndexedConfiguration = { index: 0, configuration: [] };

/** The configurations in the log of one server. */
interface ServerView {
  /** The configuration that the server was created with. Entries up to `index` do not change it. */
  readonly initial: IndexedConfiguration;
  /** The log's configuration entries, by ascending index. Those before `firstLogIndex` are ignored. */
  changes: IndexedConfiguration[];
  /** The position of the last log entry that `scan` has read. */
  scanned: SnapshotPosition;
  firstLogIndex: LogIndex;
  /** Caches the result of `latestOf`, which is needed after every event of a leader. `scan` resets it to null. */
  latest: IndexedConfiguration | null;
}

/**
 * The configurations of the cluster: the committed ones, and the latest one in the log of each server. They are read from
 * the entries of the logs, and not from what the servers report as their configuration.
 */
export class Configurations {
  /** The committed configurations by ascending index, starting with the bootstrap configuration. */
  readonly #committed: IndexedConfiguration[];
  readonly #views = new Map<MemberId, ServerView>();
  /**
   * Uncommitted configurations that were truncated from a log. They reappear if the server crashes before the
   * truncation is durable.
   */
  #truncated: IndexedConfiguration[] = [];
  #commitIndex: LogIndex = 0;

  constructor(initial: Configuration) {
    this.#committed = [{ index: 0, configuration: initial }];
  }

  /** The latest committed configuration. */
  get committed(): Configuration {
    return this.#committed.at(-1)?.configuration ?? [];
  }

  /** Returns the configuration as of a committed entry. */
  committedAt(index: LogIndex): Configuration {
    return this.#committed.findLast((placed) => placed.index <= index)?.configuration ?? [];
  }

  /** Adds a committed entry. Every entry comes once, in log order. */
  commit({ index, payload }: Entry): void {
    this.#commitIndex = index;
    if (payload.kind === "configuration")
      this.#committed.push({ index, configuration: payload.configuration });
  }

  /** Starts tracking the log of server `id`. `initial` is the configuration with which its files were created. */
  started(id: MemberId, initial: IndexedConfiguration): void {
    this.#views.set(id, {
      initial,
      changes: [],
      scanned: { index: 0, term: 0 },
      firstLogIndex: 1,
      latest: null,
    });
  }

  /** Forgets the log of server `id`, whose files are gone. */
  forget(id: MemberId): void {
    this.#views.delete(id);
  }

  /** Reads the new entries in the log of a server. */
  scan(node: ObservedNode): void {
    const { id, firstLogIndex, lastLogIndex } = node.status();
    const view = this.#views.get(id);
    if (view === undefined) return;
    view.firstLogIndex = firstLogIndex;
    view.latest = null;
    const { scanned } = view;
    const isIntact = scanned.index === 0 || node.termAt(scanned.index) === scanned.term;
    if (!isIntact) {
      this.#truncated = [...this.#truncated, ...view.changes].filter(
        ({ index }) => index > this.#commitIndex,
      );
      view.changes = [];
    }
    let index = Math.max(isIntact ? scanned.index + 1 : 0, firstLogIndex);
    for (; index <= lastLogIndex; index += 1) {
      const { payload } = node.entryAt(index);
      if (payload.kind === "configuration")
        view.changes.push({ index, configuration: payload.configuration });
    }
    view.scanned = { index: lastLogIndex, term: node.termAt(lastLogIndex) ?? 0 };
  }

  /** Returns the latest configuration in the log of server `id`, committed or not. The server must use it. */
  latestOf(id: MemberId): IndexedConfiguration {
    const view = this.#views.get(id);
    if (view === undefined) return NO_CONFIGURATION;
    return (view.latest ??= this.#latestBefore(id, Infinity));
  }

  /**
   * Returns whether server `id` takes its configuration from a log entry that is not compacted yet. If the disk
   * silently lost that entry, the server would revert to an older configuration, and might elect itself.
   */
  dependOnLog(id: MemberId): boolean {
    const view = this.#views.get(id);
    if (view === undefined) return false;
    const { initial, changes, firstLogIndex } = view;
    return [initial, ...changes].some(({ index }) => index >= firstLogIndex);
  }

  /** Returns the configuration that server `id` used before its latest one. */
  previousOf(id: MemberId): IndexedConfiguration {
    return this.#latestBefore(id, this.latestOf(id).index);
  }

  #latestBefore(id: MemberId, end: LogIndex): IndexedConfiguration {
    const view = this.#views.get(id);
    if (view === undefined) return NO_CONFIGURATION;
    const { changes, firstLogIndex, initial } = view;
    const oldest = firstLogIndex === 1 ? initial.index + 1 : firstLogIndex;
    const latest = changes.findLast(({ index }) => index < end && index >= oldest);
    if (latest !== undefined) return latest;
    if (firstLogIndex === 1) return initial;
    // Compacted entries are all committed, so the committed configuration applies.
    return { index: firstLogIndex - 1, configuration: this.committedAt(firstLogIndex - 1) };
  }

  /**
   * Returns the index of the entry that added `member`, according to the log of server `id`. Returns 0 for a bootstrap
   * member.
   */
  addedAt(id: MemberId, member: MemberId): LogIndex {
    const { firstLogIndex = 1, changes = [] } = this.#views.get(id) ?? {};
    const own = changes.filter(({ index }) => index >= firstLogIndex);
    const older = this.#committed.filter(({ index }) => index < (own[0]?.index ?? Infinity));
    const all = [...older, ...own];
    const without = all.findLastIndex(({ configuration }) => memberOf(configuration, member) === null);
    return all[without + 1]?.index ?? 0;
  }

  /** Returns the voters of the latest configuration in the log of server `id`. */
  votersOf(id: MemberId): readonly MemberId[] {
    return votersOf(this.latestOf(id).configuration);
  }

  /** Returns whether a server is a member, or some log has a later configuration with it. */
  mayBecomeMember(id: MemberId): boolean {
    const { index } = this.#committed.at(-1) ?? { index: 0 };
    const later = [...this.#views.keys()]
      .map((server) => this.latestOf(server))
      .filter((placed) => placed.index > index);
    return [this.committed, ...later.map(({ configuration }) => configuration)].some(
      (configuration) => memberOf(configuration, id) !== null,
    );
  }

  /** The committed configuration, and those that each server uses or may use after a crash. Each of them may become the committed one. */
  get inUse(): readonly Configuration[] {
    const latest = [...this.#views.keys()].map((id) => this.latestOf(id));
    const truncated = this.#truncated.filter(({ index }) => index > this.#commitIndex);
    return [this.committed, ...[...latest, ...truncated].map(({ configuration }) => configuration)];
  }
}

/** Returns "[0 1 2 (3)]": the voters, and in brackets the non-voters. */
export function describeConfiguration(configuration: Configuration): string {
  const ids = configuration.map(({ id, voter }) => (voter ? `${id}` : `(${id})`));
  return `[${ids.join(" ")}]`;
}
