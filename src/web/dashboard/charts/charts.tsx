import type { ComponentChildren } from "preact";
import type { SeriesReply } from "../../../net/wire/wire.ts";
import { call } from "../api.ts";
import type { ShownEvent } from "../events/journal.ts";
import { usePolling } from "../hooks.ts";
import { MissingMemberDataWarnings } from "../missing-members.tsx";
import { Chart } from "./chart.tsx";
import { setChartPeriodInUrl, CHART_RANGE_SECONDS, type ChartPeriod } from "./period.ts";
import { CHARTS, intervalStartTimes } from "./series.ts";
import { memberName, type NamedMember } from "../../../health/naming.ts";

/**
 * The refresh interval is the charts' time range divided by this number. Longer ranges are refreshed less often,
 * because each refresh fetches the whole range from all members.
 */
const REFRESHES_PER_TIME_RANGE = 60;
const MAX_POLL_INTERVAL_MS = 60_000;

interface ChartsProps {
  /** Fallback names for the members. A frontend's Series reply has no name for a member that is down. */
  readonly fallbackMemberNames: readonly NamedMember[];
  /** The titles of the charts to show. Default: all. */
  readonly titlesOfChartsToShow?: readonly string[];
  readonly chartPeriod: ChartPeriod;
  readonly events: readonly ShownEvent[];
  /** Controls to show beside the range selector. */
  readonly children: ComponentChildren;
}

export function Charts({
  fallbackMemberNames,
  titlesOfChartsToShow,
  chartPeriod: { timeRangeLabel, selectedMinuteStartMs },
  events,
  children,
}: ChartsProps) {
  const seconds = CHART_RANGE_SECONDS.get(timeRangeLabel) ?? 0;
  const fetchSeries = async () => {
    const reply = await call<SeriesReply>("raftkv/Series", { seconds });
    const members = reply.members.map((member) => ({
      ...member,
      name: member.name || memberName(fallbackMemberNames, member.id),
    }));
    return { ...reply, memberSeries: members, times: intervalStartTimes(reply, seconds) };
  };
  const pauseMs = Math.min(MAX_POLL_INTERVAL_MS, (1000 * seconds) / REFRESHES_PER_TIME_RANGE);
  const { value: series, error } = usePolling(fetchSeries, pauseMs, timeRangeLabel);
  const shown = Object.entries(CHARTS).filter(([title]) => titlesOfChartsToShow?.includes(title) ?? true);
  return (
    <div class="stack">
      <div class="row period">
        <select
          aria-label="Range"
          value={timeRangeLabel}
          onChange={(event) => setChartPeriodInUrl({ timeRangeLabel: event.currentTarget.value })}
        >
          {Array.from(CHART_RANGE_SECONDS.keys(), (name) => (
            <option value={name}>Last {name}</option>
          ))}
        </select>
        {children}
        {selectedMinuteStartMs !== null && (
          <button onClick={() => setChartPeriodInUrl({ selectedMinuteStartMs: null })}>Now</button>
        )}
      </div>
      {error !== null && <p class="warning small">The charts are not up to date. {error}</p>}
      {series !== null && (
        <>
          <MissingMemberDataWarnings
            what="figures"
            members={series.memberSeries.map((each) => ({ ...each, warnings: [each.warning] }))}
          />
          {/* The `key` prop recreates the plots when the member count changes, because a plot has a fixed number of lines. */}
          <div class="columns charts" key={series.memberSeries.length}>
            {shown.map(([title, kind]) => (
              <Chart
                key={title}
                title={title}
                definition={kind}
                events={events}
                selectedMinuteStartMs={selectedMinuteStartMs}
                {...series}
              />
            ))}
          </div>
        </>
      )}
    </div>
  );
}
