import { assert, requireDefined } from "../../base/assert.ts";
import { type Configuration, votersOf } from "./configuration.ts";
import type { Entry, LogIndex, MemberId } from "./entry.ts";
import { configurationEntriesOf, type PersistentState } from "./persistent-state.ts";

/** A configuration, and the log index at which it takes effect. */
interface IndexedConfiguration {
  readonly index: LogIndex;
  readonly configuration: Configuration;
  readonly voters: readonly MemberId[];
}

/**
 * All configurations in one server's log, starting with the one of its snapshot. The latest is in effect, committed or
 * not (dissertation §4.1). When its entry is truncated, the previous one is in effect again.
 */
export class ConfigurationHistory {
  /** The configurations by ascending log index. The list is never empty. */
  #configurations: IndexedConfiguration[];

  /**
   * Starts with the recovered configuration. Its index is that of the last configuration entry that the snapshot
   * covers. If that entry has been compacted, its index is unknown, so the last compacted index (`log.base`) stands in
   * for it.
   */
  constructor({ log, snapshot, configuration, configurationAppliesFromIndex = 0 }: PersistentState) {
    const entries = configurationEntriesOf(log);
    const entry = entries.findLast(({ index }) => index <= snapshot.index);
    const latestPossible = snapshot.index === 0 ? configurationAppliesFromIndex : log.base.index;
    this.#configurations = [indexedConfiguration(entry?.index ?? latestPossible, configuration)];
    this.append(entries.filter(({ index }) => index > snapshot.index));
  }

  get #first(): IndexedConfiguration {
    return requireDefined(this.#configurations[0], "a configuration");
  }

  get #latest(): IndexedConfiguration {
    return requireDefined(this.#configurations.at(-1), "a configuration");
  }

  get latest(): Configuration {
    return this.#latest.configuration;
  }

  /** The log index of the latest configuration, or 0 for the initial one. If its entry was compacted, this is an upper bound. */
  get latestIndex(): LogIndex {
    return this.#latest.index;
  }

  /** The voters of the latest configuration, ascending. */
  get voters(): readonly MemberId[] {
    return this.#latest.voters;
  }

  /** Returns the configuration in effect at `index`, or an empty one where it is not known. */
  at(index: LogIndex): Configuration {
    return this.#configurations.findLast((version) => version.index <= index)?.configuration ?? [];
  }

  /** Records any configuration entries in `entries`, which were just appended to the log. */
  append(entries: readonly Entry[]): void {
    for (const { index, payload } of entries) {
      // A server whose disk was replaced starts with the cluster's current configuration, but receives the log from its
      // beginning. Skip the older configurations in that log.
      if (payload.kind !== "configuration" || index <= this.#first.index) continue;
      assert(index > this.latestIndex, `configuration ${index} after ${this.latestIndex}`);
      this.#configurations.push(indexedConfiguration(index, payload.configuration));
    }
  }

  /** Removes the configurations from log index `from` on, when the log is truncated there. */
  truncate(from: LogIndex): void {
    this.#configurations = this.#configurations.filter(
      (version) => version === this.#first || version.index < from,
    );
  }

  /** Forgets the configurations that are older than the one in effect at `index`, the index of a new snapshot. */
  compact(index: LogIndex): void {
    const inEffect = this.#configurations.findLastIndex((version) => version.index <= index);
    this.#configurations = this.#configurations.slice(Math.max(0, inEffect));
  }

  /** Forgets all configurations, and starts over with the one in a leader's snapshot at `index`. */
  reset(index: LogIndex, configuration: Configuration): void {
    this.#configurations = [indexedConfiguration(index, configuration)];
  }
}

function indexedConfiguration(index: LogIndex, configuration: Configuration): IndexedConfiguration {
  return { index, configuration, voters: votersOf(configuration) };
}
