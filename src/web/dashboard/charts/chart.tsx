import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import Plot from "uplot";
import type { ShownEvent } from "../events/journal.ts";
import { formatEventTime, formatTimeOfDay } from "../format.ts";
import { useRerenderOnEvent } from "../hooks.ts";
import { setChartPeriodInUrl } from "./period.ts";
import type { ChartData, ChartDefinition, ChartLine } from "./series.ts";
import { timeAxisLabels, timeAxisTicks } from "./time-axis.ts";
import { MINUTE_MS } from "../../../base/time.ts";

const DARK_MODE_QUERY = matchMedia("(prefers-color-scheme: dark)");

const LINEAR_SCALE: Plot.Scale = { range: (_plot, _min, max) => [0, Math.max(4, 1.1 * max)] };
const LOGARITHMIC_SCALE: Plot.Scale = {
  distr: 3,
  range: (_plot, min, max) => Plot.rangeLog(Math.min(min || 1, 1), Math.max(max, 10), 10, true),
};
const LOG_SCALE_TICKS = [0.01, 0.1, 1, 10, 100, 1000, 10_000];

/** The CSS variables that colour the lines. Dash patterns also tell the lines apart without colour. */
const LINE_COLOUR_VARIABLES = ["accent", "good", "warning", "text", "bad"];
const LINE_DASH_PATTERNS = [[], [6, 3], [2, 2]];

/** The tooltip lists the events near the pointer. This is the maximum distance, as a fraction of the chart's time range. */
const EVENT_HOVER_RADIUS_FRACTION = 0.01;
const MAX_TOOLTIP_EVENTS = 4;

interface ChartProps extends ChartData {
  readonly title: string;
  readonly definition: ChartDefinition;
  readonly nowMs: number;
  readonly events: readonly ShownEvent[];
  /** The start of the minute that the user has selected; null if none is. */
  readonly selectedMinuteStartMs: number | null;
}

/**
 * Draws one chart. The legend shows the values under the pointer, falling back to the selected minute and then to the
 * latest values. Screen readers get the legend instead of the plot.
 */
export function Chart(props: ChartProps) {
  const { title, definition, members, times, nowMs, events, selectedMinuteStartMs } = props;
  const lines = useMemo(() => definition.linesOf(props), [members, times, events]);
  const container = useRef<HTMLDivElement>(null);
  const incompleteTimes = new Set(lines.flatMap((line) => line.incompleteTimes));
  const latest = useRef({ ...props, incompleteTimes });
  latest.current = { ...props, incompleteTimes };
  const [plot, setPlot] = useState<Plot | null>(null);
  const [pointedAt, setPointedAt] = useState<number | null>(null);
  useRerenderOnEvent(DARK_MODE_QUERY, "change");

  useEffect(() => {
    const element = container.current;
    if (element === null) return undefined;
    const size = () => ({ width: element.clientWidth, height: element.clientHeight });
    const hooks = {
      setCursor: [({ cursor }: Plot) => setPointedAt(cursor.idx ?? null)],
      drawAxes: [(drawn: Plot) => drawEventsAndSelection(drawn, latest.current)],
    };
    const scales: Plot.Scales = {
      x: { range: () => timeAxisRange(latest.current) },
      y: definition.isLogarithmic ? LOGARITHMIC_SCALE : LINEAR_SCALE,
    };
    const created = new Plot(
      { ...plotStyleOptions(lines, definition), ...size(), scales, hooks },
      toPlotData(times, lines),
      element,
    );
    created.over.addEventListener("click", ({ offsetX }) =>
      setChartPeriodInUrl({ selectedMinuteStartMs: created.data[0][created.posToIdx(offsetX)] ?? null }),
    );
    const observer = new ResizeObserver(() => created.setSize(size()));
    observer.observe(element);
    setPlot(created);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [DARK_MODE_QUERY.matches]);
  useEffect(() => plot?.setData(toPlotData(times, lines)), [plot, lines, events, selectedMinuteStartMs]);

  const step = pointedAt ?? times.findLastIndex((timeMs) => timeMs <= (selectedMinuteStartMs ?? nowMs));
  const shownMs = times.at(step) ?? nowMs;
  const near = events.filter(
    ({ timeMs }) => Math.abs(timeMs - shownMs) <= EVENT_HOVER_RADIUS_FRACTION * (nowMs - (times[0] ?? 0)),
  );
  return (
    <section class="card stack chart" aria-label={title}>
      <div class="row">
        <h2 class="grow">{title}</h2>
        <p class="muted small">
          {formatEventTime(shownMs)}
          {incompleteTimes.has(shownMs) && " · incomplete"}
        </p>
      </div>
      <p class="muted small">
        {definition.description}
        {incompleteTimes.size > 0 && ". Grey: a member's share is missing"}
      </p>
      <dl class="legend">
        {lines.map(({ label, values }, at) => {
          const value = values.at(step) ?? null;
          return (
            <div key={label}>
              <dt class="muted small">
                <span class="stroke" style={{ color: lineColour(at) }} /> {label}
              </dt>
              <dd>{value === null ? "–" : definition.format(value)}</dd>
            </div>
          );
        })}
      </dl>
      <div ref={container} class="plot" aria-hidden="true" />
      {pointedAt !== null && near.length > 0 && (
        <div class="card small near-events">
          {near.slice(0, MAX_TOOLTIP_EVENTS).map(({ id, tone, timeMs, text }) => (
            <p key={id}>
              <span class={tone}>{formatTimeOfDay(timeMs)}</span> {text}
            </p>
          ))}
          {near.length > MAX_TOOLTIP_EVENTS && (
            <p class="muted">and {near.length - MAX_TOOLTIP_EVENTS} more</p>
          )}
        </div>
      )}
    </section>
  );
}

function timeAxisRange({ times, stepMs, nowMs }: ChartProps): Plot.Range.MinMax {
  return [times[0] ?? 0, Math.min(nowMs, (times.at(-1) ?? nowMs) + stepMs)];
}

function toPlotData(times: readonly number[], lines: readonly ChartLine[]): Plot.AlignedData {
  return [[...times], ...lines.map(({ values }) => [...values])];
}

/**
 * Shades the incomplete steps and the selected minute, and draws a mark above the plot for each event. The most severe events are drawn last, so
 * that their marks stay on top.
 */
function drawEventsAndSelection(
  plot: Plot,
  {
    events,
    selectedMinuteStartMs,
    incompleteTimes,
    stepMs,
    times: [startMs = 0],
  }: ChartProps & { readonly incompleteTimes: ReadonlySet<number> },
): void {
  const { ctx, bbox } = plot;
  const pixel = devicePixelRatio;
  const xOf = (timeMs: number): number =>
    Math.min(Math.round(plot.valToPos(timeMs, "x", true)), bbox.left + bbox.width);
  ctx.save();
  ctx.globalAlpha = 0.2;
  ctx.fillStyle = resolveCssColour("muted");
  for (const timeMs of incompleteTimes) {
    const left = Math.max(bbox.left, xOf(timeMs - stepMs / 2));
    ctx.fillRect(left, bbox.top, xOf(timeMs + stepMs / 2) - left, bbox.height);
  }
  if (selectedMinuteStartMs !== null && selectedMinuteStartMs >= startMs) {
    ctx.fillStyle = resolveCssColour("accent");
    ctx.fillRect(
      xOf(selectedMinuteStartMs),
      bbox.top,
      Math.max(3 * pixel, xOf(selectedMinuteStartMs + MINUTE_MS) - xOf(selectedMinuteStartMs)),
      bbox.height,
    );
  }
  ctx.globalAlpha = 1;
  for (const tone of ["muted", "accent", "warning", "bad"]) {
    ctx.fillStyle = resolveCssColour(tone);
    const marked = events.filter((event) => event.tone === tone && event.timeMs >= startMs);
    for (const x of new Set(marked.map(({ timeMs }) => xOf(timeMs)))) {
      ctx.fillRect(x - 2 * pixel, bbox.top - 10 * pixel, 5 * pixel, 6 * pixel);
    }
  }
  ctx.restore();
}

/** Returns the indexes of values that have a gap on both sides. They are drawn as dots, because no line reaches them. */
function isolatedPoints({ data }: Plot, series: number): number[] {
  const has = (at: number): boolean => typeof data[series]?.[at] === "number";
  return [...data[0].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1));
}

/** Returns the value of a CSS colour variable, which a canvas cannot resolve by itself. */
function resolveCssColour(name: string): string {
  return getComputedStyle(document.body).getPropertyValue(`--${name}`);
}

function lineColour(at: number): string {
  return resolveCssColour(LINE_COLOUR_VARIABLES[at % LINE_COLOUR_VARIABLES.length] ?? "text");
}

function plotStyleOptions(
  lines: readonly ChartLine[],
  { isLogarithmic, format }: ChartDefinition,
): Omit<Plot.Options, "width" | "height"> {
  const axis = { stroke: resolveCssColour("muted"), font: "11px system-ui", ticks: { show: false } };
  const series = lines.map((_, at) => ({
    stroke: lineColour(at),
    width: 1.5,
    dash: (LINE_DASH_PATTERNS[at % LINE_DASH_PATTERNS.length] ?? []).map(
      (length) => length * devicePixelRatio,
    ),
    points: { show: false, filter: isolatedPoints, size: 4, fill: lineColour(at) },
  }));
  return {
    ms: 1,
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "charts" } },
    axes: [
      {
        ...axis,
        size: 24,
        splits: ({ bbox }, _axis, min, max) => timeAxisTicks(min, max, bbox.width / devicePixelRatio),
        grid: { show: false },
        values: (_, ticks) => timeAxisLabels(ticks),
      },
      {
        ...axis,
        size: 54,
        space: 22,
        filter: (_, ticks) => ticks,
        ...(isLogarithmic
          ? {
              splits: (_plot, _axis, min, max) =>
                LOG_SCALE_TICKS.filter((tick) => tick >= min && tick <= max),
            }
          : {}),
        grid: { stroke: resolveCssColour("border"), width: 1 },
        values: (_, ticks) => ticks.map(format),
      },
    ],
    series: [{}, ...series],
  };
}
