import { useEffect, useRef, useState } from "preact/hooks";
import Plot from "uplot";
import { formatRounded, formatTime } from "./format.ts";
import type { Tone } from "./health.ts";
import { useRenderOn } from "./hooks.ts";

const DARK = matchMedia("(prefers-color-scheme: dark)");
const MIN_SPAN_MS = 60_000;

const LINEAR: Plot.Scale = { range: (_plot, _min, max) => [0, Math.max(1, 1.1 * max)] };
const LOGARITHMIC: Plot.Scale = {
  distr: 3,
  range: (_plot, min, max) => Plot.rangeLog(Math.min(min ?? 1, 1), Math.max(max, 10), 10, true),
};
const DECADES = [0.01, 0.1, 1, 10, 100, 1000, 10_000];

/** null: a gap in the line. */
type Point<Field extends string> = Readonly<Record<Field, number | null>> & { readonly timeMs: number };

export interface Series<Field extends string = string> {
  readonly label: string;
  readonly field: Field;
  readonly tone: Tone;
}

interface ChartProps<Field extends string> {
  readonly title: string;
  readonly about: string;
  readonly unit: string;
  /** For values with spikes, which would flatten all others. */
  readonly isLogarithmic?: boolean;
  readonly series: readonly Series<Field>[];
  readonly samples: readonly Point<NoInfer<Field>>[];
}

/** The legend has the latest values, or those under the pointer. It is what screen readers get. */
export function Chart<Field extends string>({
  title,
  about,
  unit,
  isLogarithmic = false,
  series,
  samples,
}: ChartProps<Field>) {
  const container = useRef<HTMLDivElement>(null);
  const [plot, setPlot] = useState<Plot | null>(null);
  const [pointedAt, setPointedAt] = useState<number | null>(null);
  useRenderOn(DARK, "change");

  useEffect(() => {
    const element = container.current;
    if (element === null) return undefined;
    const size = () => ({ width: element.clientWidth, height: element.clientHeight });
    const hooks = { setCursor: [({ cursor }: Plot) => setPointedAt(cursor.idx ?? null)] };
    const created = new Plot(
      { ...styleOf(series, isLogarithmic), ...size(), hooks },
      dataOf(series, samples),
      element,
    );
    const observer = new ResizeObserver(() => created.setSize(size()));
    observer.observe(element);
    setPlot(created);
    return () => {
      observer.disconnect();
      created.destroy();
    };
  }, [DARK.matches]);
  useEffect(() => plot?.setData(dataOf(series, samples)), [plot, samples]);

  return (
    <section class="card stack" aria-label={title}>
      <div class="row legend">
        <div class="grow">
          <h2>{title}</h2>
          <p class="muted small">{about}</p>
        </div>
        <dl>
          {series.map(({ label, field, tone }) => {
            const value = samples.at(pointedAt ?? -1)?.[field] ?? null;
            return (
              <div key={label}>
                <dt class="muted small">
                  <span class={`stroke ${tone}`} /> {label}
                </dt>
                <dd>{value === null ? "–" : `${formatRounded(value)}${unit}`}</dd>
              </div>
            );
          })}
        </dl>
      </div>
      <div ref={container} class="plot" aria-hidden="true" />
    </section>
  );
}

function dataOf<Field extends string>(
  series: readonly Series<Field>[],
  samples: readonly Point<NoInfer<Field>>[],
): Plot.AlignedData {
  return [
    samples.map(({ timeMs }) => timeMs),
    ...series.map(({ field }) => samples.map((sample) => sample[field])),
  ];
}

/** Returns the indexes of values between two gaps. No line would show them. */
function isolatedPoints({ data }: Plot, series: number): number[] {
  const has = (at: number): boolean => typeof data[series]?.[at] === "number";
  return [...data[0].keys()].filter((at) => has(at) && !has(at - 1) && !has(at + 1));
}

/** A canvas cannot use the variables of a stylesheet by itself. */
function colour(name: string): string {
  return getComputedStyle(document.body).getPropertyValue(`--${name}`);
}

function styleOf(series: readonly Series[], isLogarithmic: boolean): Omit<Plot.Options, "width" | "height"> {
  const axis = { stroke: colour("muted"), font: "11px system-ui", ticks: { show: false } };
  const lines = series.map(({ tone }, at) => {
    const stroke = colour(tone);
    // Dashes tell the lines apart without colours.
    return {
      stroke,
      width: 1.75,
      dash: at === 0 ? [] : [6, 4],
      points: { show: false, filter: isolatedPoints, size: 4, fill: stroke },
    };
  });
  return {
    ms: 1,
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: {
        range: ({ data: [times] }) => [Math.min(times[0] ?? Infinity, Date.now() - MIN_SPAN_MS), Date.now()],
      },
      y: isLogarithmic ? LOGARITHMIC : LINEAR,
    },
    axes: [
      { ...axis, size: 24, space: 80, grid: { show: false }, values: (_, ticks) => ticks.map(formatTime) },
      {
        ...axis,
        size: 40,
        filter: (_, ticks) => ticks,
        ...(isLogarithmic
          ? { splits: (_plot, _axis, min, max) => DECADES.filter((tick) => tick >= min && tick <= max) }
          : {}),
        grid: { stroke: colour("border"), width: 1 },
        values: (_, ticks) => ticks.map(formatRounded),
      },
    ],
    series: [{}, ...lines],
  };
}
