import { useState } from "preact/hooks";
import { StaleDataNote } from "../alert.tsx";
import { formatEventTime } from "../format.ts";
import type { PollResult } from "../hooks.ts";
import { MissingMemberDataWarnings } from "../missing-members.tsx";
import type { JournalForDisplay } from "./journal.ts";
import { formatCount } from "../../../base/format.ts";

const EVENTS_PER_PAGE = 100;

export function EventsCard({ value: journal, error }: PollResult<JournalForDisplay>) {
  const [search, setSearch] = useState("");
  const [limit, setLimit] = useState(EVENTS_PER_PAGE);
  const [showsWarnings, setShowsWarnings] = useState(false);
  const { events = [], eventsIncludingWarnings = [] } = journal ?? {};
  const warnings = eventsIncludingWarnings.length - events.length;
  const found = (showsWarnings || search !== "" ? eventsIncludingWarnings : events).filter(
    ({ kind, text, detail }) => `${kind} ${text} ${detail}`.toLowerCase().includes(search.toLowerCase()),
  );
  return (
    <section class="card stack" aria-label="Events">
      <div class="row">
        <h2 class="grow">Events</h2>
        <input
          type="search"
          aria-label="Search events"
          placeholder="Search events"
          onInput={(event) => setSearch(event.currentTarget.value)}
        />
      </div>
      <StaleDataNote what="events" error={error} />
      <MissingMemberDataWarnings what="records" members={journal?.members ?? []} />
      {journal?.isRedacted && (
        <p class="muted small">Log in as root to see all events, with their authors.</p>
      )}
      {warnings > 0 && search === "" && (
        <label class="row small warning">
          <input type="checkbox" checked={showsWarnings} onChange={() => setShowsWarnings(!showsWarnings)} />
          Show warnings from the logs ({formatCount(warnings)})
        </label>
      )}
      {journal !== null && found.length === 0 && <p class="muted">No events were found.</p>}
      <ol class="lines events" tabIndex={0} aria-label="Events, the latest first">
        {found
          .slice(-limit)
          .toReversed()
          .map(({ id, tone, text, detail, timeMs }) => (
            <li key={id}>
              <span class={`dot ${tone}`} />
              <span class="muted">{formatEventTime(timeMs)}</span>
              <span class="grow">
                {text} <span class="line muted small">{detail}</span>
              </span>
            </li>
          ))}
      </ol>
      {found.length > limit && (
        <button onClick={() => setLimit(limit + EVENTS_PER_PAGE)}>Show older events</button>
      )}
    </section>
  );
}
