/**
 * A member's journal, which records notable events such as elections and crashes. Members send their events to each
 * other, so an event stays readable if its member is down or has a full or lost disk. The journal is only for
 * diagnosis: no decision depends on it, and nothing waits for it.
 */
import type { EventKind } from "../../base/observability/event-kinds.ts";
import type { Clock, Timer } from "../../base/clock.ts";
import type { JournalEvent } from "../../net/wire/wire.ts";
import { BLANK_EVENT, EventList, MAX_LIST_BYTES, decodeEvents, encodeEvent } from "./event-list.ts";
import { DiagnosticRecordFile, type LoadedTextRecords } from "./record-file.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import type { Logger } from "../../base/observability/logger.ts";
import type { MemberId } from "../../engine/raft/entry.ts";

export const MAX_JOURNAL_BYTES = 2 * MAX_LIST_BYTES;
const MAX_EVENT_TEXT_LENGTH = 1000;
/**
 * Repeats of an event are not stored separately, but counted in the first event, called the summary. A summary is
 * closed when no repeat has occurred for this long, or when it is MAX_EVENT_AGE_TO_COUNT_REPEATS_MS old.
 */
const MAX_GAP_BETWEEN_REPEATS_MS = 300_000;
const MAX_EVENT_AGE_TO_COUNT_REPEATS_MS = 3_600_000;
const MAX_EVENTS_TRACKED_FOR_REPEATS = 1000;
/** The delay before updated repeat counts of events are written to the journal file. */
const SAVE_REPEAT_COUNTS_AFTER_MS = 10_000;

export interface NewEvent extends Partial<Omit<JournalEvent, "member">> {
  readonly kind: EventKind;
  readonly text: string;
  /** The member that the event concerns (default: this member), or null for the whole cluster. */
  readonly member?: MemberId | null;
  /** The time of the event, as returned by `Clock.nowMs`. Defaults to now. */
  readonly atMs?: number;
}

export interface JournalOptions {
  readonly memberId: MemberId;
  readonly processId: string;
  readonly clock: Clock;
  readonly nowEpochMs: () => number;
  readonly log: Pick<Logger, "info" | "warn">;
}

export class Journal {
  /** Sends an event to the other members. */
  sendEventToPeers: (event: JournalEvent) => void = () => {};
  readonly #options: JournalOptions;
  #eventList = new EventList();
  #file: DiagnosticRecordFile | null = null;
  #lastEventNumber = 0;
  /** For each `topic` passed to `storeOrCountRepeat`, the id of the stored event. A repeat only increments that event's count. */
  readonly #firstEventIdByDedupKey = new Map<string, string>();
  readonly #eventsWithUnsavedRepeats = new Map<string, JournalEvent>();
  #repeatCountSaveTimer: Timer | null = null;

  constructor(parts: JournalOptions) {
    this.#options = parts;
  }

  /** Loads the journal file and starts saving events to it. `onLoaded` receives the events from before this process started. */
  open(fs: FileSystem, path: string, onLoaded: (earlier: readonly JournalEvent[]) => void): void {
    const { clock, log } = this.#options;
    const load = ({ records, isDamaged }: LoadedTextRecords): void => {
      const [earlier, recent] = [decodeEvents(records), this.#eventList.all()];
      this.#eventList = new EventList(earlier);
      for (const event of recent) this.#eventList.addOrUpdate(this.#eventList.get(event.id) ?? event);
      if (!isDamaged && earlier.length === records.length) return onLoaded(earlier);
      this.#file?.requestRewrite();
      this.record({
        kind: "journalDamaged",
        text: "found its journal damaged: earlier events may be missing",
      });
    };
    this.#file = new DiagnosticRecordFile({
      fs,
      clock,
      path,
      maxBytes: MAX_JOURNAL_BYTES,
      onLoaded: load,
      onIoError: (why) => log.warn("events are not saved, and stay in memory", { why }),
      getRecordsForRewrite: () => this.#eventList.all().map(encodeEvent),
    });
    for (const event of this.#eventList.all()) this.#file.append(encodeEvent(event));
  }

  /** All retained events, in order of arrival. */
  get events(): readonly JournalEvent[] {
    return this.#eventList.all();
  }

  get fileError(): string | null {
    return this.#file?.fileError ?? null;
  }

  /** Stores an event, logs it, and sends it to the other members. */
  record(given: NewEvent): JournalEvent {
    const event = this.storeLocally(given);
    this.writeEventToLogger(event);
    this.sendEventToPeers(event);
    return event;
  }

  /** Stores an event without logging it or sending it to other members. */
  storeLocally({ member = this.#options.memberId, atMs, ...given }: NewEvent): JournalEvent {
    const { processId, clock, nowEpochMs } = this.#options;
    const agoMs = atMs === undefined ? 0 : clock.nowMs() - atMs;
    const event = {
      ...BLANK_EVENT,
      id: `${processId.slice(0, 8)}-${++this.#lastEventNumber}`,
      timeMs: Math.max(0, Math.round(nowEpochMs() - agoMs)),
      ...(member !== null && { member }),
      ...given,
      text:
        given.text.length > MAX_EVENT_TEXT_LENGTH
          ? `${given.text.slice(0, MAX_EVENT_TEXT_LENGTH).toWellFormed()}...`
          : given.text,
    };
    this.storeIfNewOrMoreComplete(event);
    return event;
  }

  writeEventToLogger({ kind, member, text, user, address }: JournalEvent): void {
    const fields = { event: kind, ...(user !== "" && { user }), ...(address !== "" && { address }) };
    this.#options.log.info(member === undefined ? text : `member ${member} ${text}`, fields);
  }

  /** Stores an event. A stored copy with the same id is replaced only if `event` has a higher repeat count or adds the author. */
  storeIfNewOrMoreComplete(event: JournalEvent): void {
    const known = this.#eventList.get(event.id);
    if (known !== undefined && !isMoreCompleteCopyOfEvent(event, known)) return;
    this.#eventList.addOrUpdate(event);
    this.#file?.append(encodeEvent(event));
  }

  /**
   * Stores and returns an event, unless a recent event has the same `topic`. In that case, increments the earlier
   * event's repeat count and returns null.
   */
  storeOrCountRepeat(topic: string, given: NewEvent): JournalEvent | null {
    const nowMs = Math.round(this.#options.nowEpochMs());
    const first = this.#eventList.get(this.#firstEventIdByDedupKey.get(topic) ?? "");
    if (first === undefined || !isStillCountingRepeats(first, nowMs)) {
      if (this.#firstEventIdByDedupKey.size >= MAX_EVENTS_TRACKED_FOR_REPEATS)
        this.#firstEventIdByDedupKey.clear();
      const event = this.storeLocally(given);
      this.#firstEventIdByDedupKey.set(topic, event.id);
      return event;
    }
    const summary = { ...first, repeats: first.repeats + 1, lastMs: nowMs };
    this.#eventList.addOrUpdate(summary);
    if (this.#file === null) return null;
    this.#eventsWithUnsavedRepeats.set(summary.id, summary);
    this.#repeatCountSaveTimer ??= this.#options.clock.setTimer(SAVE_REPEAT_COUNTS_AFTER_MS, () =>
      this.#saveRepeatCounts(),
    );
    return null;
  }

  async close(): Promise<void> {
    this.#saveRepeatCounts();
    await this.#file?.close();
  }

  #saveRepeatCounts(): void {
    this.#repeatCountSaveTimer?.cancel();
    this.#repeatCountSaveTimer = null;
    for (const summary of this.#eventsWithUnsavedRepeats.values()) this.#file?.append(encodeEvent(summary));
    this.#eventsWithUnsavedRepeats.clear();
  }
}

/**
 * Compares two copies of the same event. Returns true if `copy` has a higher repeat count, or has an author that
 * `other` lacks. Only the member that served a client's request knows the author.
 */
export function isMoreCompleteCopyOfEvent(copy: JournalEvent, other: JournalEvent): boolean {
  return copy.repeats > other.repeats || (copy.address !== "" && other.address === "");
}

function isStillCountingRepeats({ timeMs, lastMs }: JournalEvent, nowMs: number): boolean {
  return (
    nowMs >= timeMs &&
    nowMs - timeMs < MAX_EVENT_AGE_TO_COUNT_REPEATS_MS &&
    nowMs - Math.max(timeMs, lastMs) < MAX_GAP_BETWEEN_REPEATS_MS
  );
}
