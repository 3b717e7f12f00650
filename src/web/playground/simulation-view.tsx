import { useEffect, useMemo } from "preact/hooks";
import { Player } from "../../sim/playback/player.ts";
import {
  RECORDING_URL_PATH,
  type Recording,
  type SimulationRecording,
} from "../../sim/playback/recording.ts";
import { PlaygroundLayout } from "./board.tsx";
import { Events } from "./events.tsx";
import { cssClassForTerm, playbackTimeText } from "./names.ts";
import { useKeptState } from "./use-kept-state.ts";
import { usePlayback } from "./use-playback.ts";

/** Loads and shows the simulation that `raftkv simulate --seed N --open` has recorded. */
export function SimulationView() {
  const [run, setRun] = useKeptState<SimulationRecording | "loading" | "failed">(
    "simulated run",
    () => "loading",
  );
  useEffect(() => {
    if (typeof run === "object") return;
    fetch(RECORDING_URL_PATH)
      .then((response) => (response.ok ? response.json() : "failed"))
      .then(setRun, () => setRun("failed"));
  }, []);
  if (run === "loading")
    return (
      <p class="card" role="status">
        Loading the run…
      </p>
    );
  if (run === "failed") {
    return (
      <p class="card bad" role="alert">
        The run is not available. Start <code>raftkv simulate --seed N --open</code> again.
      </p>
    );
  }
  return <RecordedRunView {...run} />;
}

function RecordedRunView({ seed, violation, recording }: SimulationRecording) {
  const [player] = useKeptState("simulation player", () => {
    const created = new Player(recording);
    // A failed run opens at its end, because the cause of a violation is usually just before it.
    if (violation === null) created.seek(recording.messages[0]?.sentAt ?? recording.servers[0]?.[0]?.at ?? 0);
    else created.jumpToEnd();
    return created;
  });
  const playback = usePlayback(player);
  const seek = (at: number): void => playback.updateAndRedraw(() => player.seek(at));
  const [showsRoutine, setShowsRoutine] = useKeptState("routine events", () => false);
  const events = useMemo(
    () => recording.events.filter(({ value }) => showsRoutine || !value.isRoutine),
    [showsRoutine],
  );
  const periods = useMemo(() => <RoleTimeline {...recording} />, []);
  const onOverviewClick = (event: MouseEvent & { readonly currentTarget: Element }): void => {
    const { left, width } = event.currentTarget.getBoundingClientRect();
    seek((recording.end * (event.clientX - left)) / width);
  };
  const lanes = recording.servers.length;
  const panel = (
    <section class="card stack">
      <div class="row spread">
        <h2>Seed {seed}</h2>
        {violation === null && <span class="badge good">Every property held</span>}
      </div>
      {violation !== null && (
        <pre class="scroll violation bad" tabIndex={0}>
          {violation}
        </pre>
      )}
      <div class="overview" aria-hidden="true">
        <div>
          {recording.servers.map((_, id) => (
            <div key={id}>S{id}</div>
          ))}
        </div>
        <svg
          viewBox={`0 0 ${recording.end} ${lanes}`}
          height={`${lanes}rem`}
          preserveAspectRatio="none"
          onClick={onOverviewClick}
        >
          {periods}
          <line x1={player.playheadMs} x2={player.playheadMs} y2={lanes} />
        </svg>
      </div>
      <p class="legend" aria-hidden="true">
        The whole run. Thick: leader. Gap: down. Each colour is a term. Click to jump.
      </p>
      <div class="row">
        <button onClick={() => seek(events.findLast(({ at }) => at < player.playheadMs)?.at ?? 0)}>
          Previous event
        </button>
        <button onClick={() => seek(events.find(({ at }) => at > player.playheadMs)?.at ?? Infinity)}>
          Next event
        </button>
        <label class="check">
          <input type="checkbox" checked={showsRoutine} onChange={() => setShowsRoutine(!showsRoutine)} />
          Include clients and compaction
        </label>
      </div>
    </section>
  );
  return (
    <PlaygroundLayout
      playback={playback}
      playbackPositionLabel={playbackTimeText(player.playheadMs)}
      cardAboveLogs={panel}
    >
      <Events events={events} player={player} />
    </PlaygroundLayout>
  );
}

/** Draws a timeline with one row per server. A new bar begins whenever the server's role or term changes. */
function RoleTimeline({ servers, end }: Recording) {
  const bars = servers.flatMap((states) => {
    const changes = states.filter(({ value }, i) => {
      const before = states[i - 1]?.value;
      return value.role !== before?.role || value.term !== before.term;
    });
    return changes.map(({ at, value: { id, role, term } }, i) => {
      const height = role === "leader" ? 0.75 : 0.2;
      const width = (changes[i + 1]?.at ?? end) - at;
      return (
        role !== "down" && (
          <rect
            class={cssClassForTerm(term)}
            x={at}
            y={id + (1 - height) / 2}
            width={width}
            height={height}
          />
        )
      );
    });
  });
  return <g>{bars}</g>;
}
