import { formatSize } from "../../../base/config/amounts.ts";
import type { LimitSubject } from "../../../engine/kv/limits.ts";
import type { LoadFigures } from "../../../net/wire/wire.ts";
import { formatKeyOrUserName } from "./name.ts";
import type { TopLoadRow, TopLoadReport } from "./top.ts";
import { formatCompactNumber, formatCount, formatDuration } from "../../../base/format.ts";

const COLUMN_FORMATTERS: Readonly<Record<string, (load: LoadFigures, seconds: number) => string>> = {
  "Calls/s": ({ calls }, seconds) => formatCompactNumber(calls / seconds),
  "Writes/s": ({ writes }, seconds) => formatCompactNumber(writes / seconds),
  "In/s": ({ bytesIn }, seconds) => formatSize(Math.round(bytesIn / seconds)),
  "Out/s": ({ bytesOut }, seconds) => formatSize(Math.round(bytesOut / seconds)),
  "Time/s": ({ timeUs }, seconds) => formatDuration(timeUs / 1000 / seconds),
  "Errors/s": ({ errors }, seconds) => formatCompactNumber(errors / seconds),
  Watches: ({ watches }) => formatCount(watches),
  Lagging: ({ laggingWatches }) => formatCount(laggingWatches),
};

interface LoadTableProps {
  readonly title: "Clients" | "Hosts" | "Prefixes";
  readonly rows: readonly TopLoadRow[];
  readonly report: TopLoadReport;
  readonly onSetLimit: (subject: LimitSubject) => void;
}

export function LoadTable({
  title,
  rows,
  report: { total, windowSeconds, isPartial },
  onSetLimit,
}: LoadTableProps) {
  return (
    <section class="card stack" aria-label={title}>
      <h2>{title}</h2>
      {rows.length === 0 ? (
        <p class="muted">{isPartial ? "No calls are known for this time." : "No calls in this time."}</p>
      ) : (
        <div class="figures" tabIndex={0}>
          <table>
            <thead class="muted small">
              <tr>
                {["Name", "Share", ...Object.keys(COLUMN_FORMATTERS), "Limit"].map((name) => (
                  <th key={name}>{name}</th>
                ))}
              </tr>
            </thead>
            <tbody>
              {rows.map(({ name, detail, load, limitSubject }) => {
                const share = Math.min(1, load.cost / Math.max(1, total.cost));
                return (
                  <tr key={name}>
                    <th scope="row">
                      <span class="line mono">{name}</span>
                      <span class="line muted small">{detail}</span>
                    </th>
                    <td>
                      {load.isEstimate && "~"}
                      {Math.round(100 * share)} %
                      <progress value={share} aria-hidden="true" />
                    </td>
                    {Object.entries(COLUMN_FORMATTERS).map(([column, textOf]) => (
                      <td key={column}>{textOf(load, windowSeconds)}</td>
                    ))}
                    <td>
                      {limitSubject !== null && (
                        <button
                          aria-label={`Limit the ${limitSubject.scope} ${formatKeyOrUserName(limitSubject.name)}`}
                          onClick={() => onSetLimit(limitSubject)}
                        >
                          Limit…
                        </button>
                      )}
                    </td>
                  </tr>
                );
              })}
            </tbody>
          </table>
        </div>
      )}
    </section>
  );
}
