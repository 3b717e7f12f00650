import { useLayoutEffect, useRef } from "preact/hooks";
import {
  recordedLogEntries,
  type RecordedEntry,
  type Recording,
  type RecordedServerState,
} from "../../sim/playback/recording.ts";
import type { LogIndex } from "../../engine/raft/entry.ts";
import { cssClassForTerm } from "./names.ts";

const MIN_COLUMNS = 8;
const MAX_COLUMNS = 40;

interface LogsProps {
  readonly recording: Recording;
  readonly servers: readonly RecordedServerState[];
}

/** Shows the newest entries of each server's log, with one column per index, as in the figures of the Raft paper. */
export function Logs({ recording, servers }: LogsProps) {
  const last = Math.max(0, ...servers.map(({ lastIndex }) => lastIndex));
  const first = Math.max(1, last - MAX_COLUMNS + 1);
  const indices = Array.from({ length: Math.max(MIN_COLUMNS, last - first + 1) }, (_, i) => first + i);
  const frame = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const element = frame.current;
    const column = element?.querySelector("tr")?.cells[last - first + 1];
    if (element && column) element.scrollLeft = column.offsetLeft + column.offsetWidth - element.clientWidth;
  }, [last]);
  return (
    <section class="card stack">
      <div class="row spread">
        <h2 id="logs">Logs</h2>
        <p class="legend term-0" aria-hidden="true">
          <span>
            <i class="entry committed" />
            committed
          </span>
          <span>
            <i class="entry saved" />
            saved
          </span>
          <span>
            <i class="entry unsaved" />
            unsaved
          </span>
          <span>
            <i class="entry discarded" />
            in snapshot
          </span>
          <span>small number: term</span>
        </p>
      </div>
      <div class="scroll" ref={frame} tabIndex={0} role="group" aria-labelledby="logs">
        <table class="logs" aria-labelledby="logs">
          <thead>
            <tr>
              <th scope="col">index</th>
              {indices.map((index) => (
                <th key={index} scope="col">
                  {index}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {servers.map((server) => {
              const log = new Map(
                recordedLogEntries(recording, server, first).map((entry) => [entry.index, entry]),
              );
              return (
                <tr key={server.id} class={server.role}>
                  <th scope="row">
                    S{server.id}
                    {last - server.lastIndex >= MIN_COLUMNS && <small> ends at {server.lastIndex}</small>}
                  </th>
                  {indices.map((index) => (
                    <td key={index}>{renderLogCell(server, index, log.get(index))}</td>
                  ))}
                </tr>
              );
            })}
          </tbody>
        </table>
      </div>
    </section>
  );
}

function renderLogCell(server: RecordedServerState, index: LogIndex, entry: RecordedEntry | undefined) {
  if (index <= server.baseIndex) return <div class="entry discarded" role="img" aria-label="in snapshot" />;
  if (entry === undefined) return <div class="entry" />;
  const durability = index <= server.durableIndex ? "saved" : "unsaved";
  const state = index <= server.commitIndex ? "committed" : durability;
  const label = `${entry.text || "entry"}, term ${entry.term}, ${state}`;
  return (
    <div class={`entry ${state} ${cssClassForTerm(entry.term)}`} role="img" aria-label={label} title={label}>
      <small>{entry.term}</small> {entry.text}
    </div>
  );
}
