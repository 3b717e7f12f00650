/**
 * A member's journal events in memory. When the list is full, the oldest event of the kind that uses most space is
 * evicted, so a flood of one kind cannot evict other kinds.
 */
import type { JournalEvent } from "../../net/wire/wire.ts";
import { requireDefined } from "../../base/assert.ts";

/** The size limit of the list: about 3,000 events. */
export const MAX_LIST_BYTES = 512 * 1024;

export const BLANK_EVENT: JournalEvent = {
  id: "",
  timeMs: 0,
  kind: "",
  text: "",
  cause: "",
  user: "",
  address: "",
  term: 0,
  repeats: 0,
  lastMs: 0,
  droppedMs: 0,
};

/** The events of one kind and cause. */
interface EventKindGroup {
  readonly eventIds: Set<string>;
  bytes: number;
}

export class EventList {
  /** The events by id, in order of arrival. */
  readonly #events = new Map<string, JournalEvent>();
  readonly #groupsByKindAndCause = new Map<string, EventKindGroup>();
  #totalSizeBytes = 0;

  constructor(events: readonly JournalEvent[] = []) {
    for (const event of events) this.addOrUpdate(event);
  }

  get(id: string): JournalEvent | undefined {
    return this.#events.get(id);
  }

  all(): readonly JournalEvent[] {
    return [...this.#events.values()];
  }

  /** Adds an event, or updates the one with its id. */
  addOrUpdate(event: JournalEvent): void {
    this.#put(event);
    while (this.#totalSizeBytes > MAX_LIST_BYTES) this.#evictFromLargestGroup();
  }

  #put(given: JournalEvent): void {
    const before = this.#events.get(given.id);
    const { kind, cause, droppedMs } = before ?? given;
    const event = { ...given, kind, cause, droppedMs: Math.max(droppedMs, given.droppedMs) };
    const group = this.#groupsByKindAndCause.get(`${kind} ${cause}`) ?? {
      eventIds: new Set<string>(),
      bytes: 0,
    };
    this.#groupsByKindAndCause.set(`${kind} ${cause}`, group);
    this.#events.set(event.id, event);
    group.eventIds.add(event.id);
    this.#addGroupBytes(
      group,
      encodedEventBytes(event) - (before === undefined ? 0 : encodedEventBytes(before)),
    );
  }

  #evictFromLargestGroup(): void {
    const group = this.#groupsByKindAndCause.values().reduce((a, b) => (b.bytes > a.bytes ? b : a));
    const [first, next] = group.eventIds.values().map((id) => this.#events.get(id));
    const oldest = requireDefined(first, "the largest group has events");
    group.eventIds.delete(oldest.id);
    this.#events.delete(oldest.id);
    this.#addGroupBytes(group, -encodedEventBytes(oldest));
    if (next !== undefined)
      this.#put({ ...next, droppedMs: Math.max(oldest.timeMs, oldest.lastMs, oldest.droppedMs) });
  }

  #addGroupBytes(group: EventKindGroup, bytes: number): void {
    group.bytes += bytes;
    this.#totalSizeBytes += bytes;
  }
}

/** Encodes an event as JSON, omitting fields that have their default value. */
export function encodeEvent(event: JournalEvent): string {
  return JSON.stringify(event, (name, value: unknown) =>
    value === BLANK_EVENT[name as keyof JournalEvent] ? undefined : value,
  );
}

/**
 * Parses journal records, and skips those that are not valid events. Such records occur, for example, if the journal
 * was overwritten with a different file.
 */
export function decodeEvents(records: readonly string[]): readonly JournalEvent[] {
  return records.flatMap((json) => {
    try {
      const event = { ...BLANK_EVENT, ...JSON.parse(json) };
      const isTyped = Object.entries(BLANK_EVENT).every(
        ([name, blank]) => typeof event[name] === typeof blank,
      );
      return isTyped && event.id !== "" ? [event] : [];
    } catch {
      return [];
    }
  });
}

function encodedEventBytes(event: JournalEvent): number {
  return Buffer.byteLength(encodeEvent(event));
}
