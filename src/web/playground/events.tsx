import { useMemo } from "preact/hooks";
import type { Player } from "../../sim/playback/player.ts";
import { countAtOrBefore, type RecordedEvent, type Timestamped } from "../../sim/playback/recording.ts";
import { playbackTimeText } from "./names.ts";

const MAX_LISTED_EVENTS = 60;

interface EventsProps {
  readonly events: readonly Timestamped<RecordedEvent>[];
  readonly player: Player;
}

/**
 * Lists the events up to the playback position, newest first. While playback is paused, screen readers announce the
 * newest event.
 */
export function Events({ events, player }: EventsProps) {
  const count = countAtOrBefore(events, player.playheadMs);
  const newest = events[count - 1];
  return useMemo(
    () => (
      <section class="card stack fills">
        <h2 id="events">Events</h2>
        <ul class="scroll lines" tabIndex={0} aria-labelledby="events">
          {events
            .slice(Math.max(0, count - MAX_LISTED_EVENTS), count)
            .toReversed()
            .map(({ at, value }) => (
              <li key={value}>
                <span class="muted time">{playbackTimeText(at)}</span>
                <span>{value.text}</span>
              </li>
            ))}
        </ul>
        <p class="visually-hidden" aria-live="polite">
          {!player.isPlayingContinuously && newest?.value.text}
        </p>
      </section>
    ),
    [events, newest, player.isPlayingContinuously],
  );
}
