import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { Player } from "../../sim/playback/player.ts";
import { recordScenario } from "../../sim/playback/record-scenario.ts";
import type { Scenario } from "../../sim/scenario/scenario.ts";
import { PlaygroundLayout } from "./board.tsx";
import { usePlayback } from "./use-playback.ts";

/** Runs a scenario, and shows its script beside the cluster. */
export function ScenarioView({ scenario }: { readonly scenario: Scenario }) {
  const { recording, script } = useMemo(() => recordScenario(scenario), [scenario]);
  const playback = usePlayback(useMemo(() => new Player(recording), [recording]));
  const { player, updateAndRedraw } = playback;
  const lastDone = script.findLastIndex(({ endsAt }) => endsAt <= player.playheadMs);
  const done = script[lastDone];
  const current = done?.endsAt === player.playheadMs ? lastDone : lastDone + 1;
  // Each comment in the scenario's script begins a section, and stays visible while that section's commands run.
  const sections = Map.groupBy(script.entries(), ([i]) =>
    script.slice(0, i + 1).findLastIndex(({ comment }) => comment !== ""),
  );
  const list = useRef<HTMLOListElement>(null);
  useLayoutEffect(() => {
    // Set scrollTop directly. scrollIntoView would also scroll the page, which on a phone moves the diagram out of
    // sight.
    const element = list.current;
    const line = element?.querySelector<HTMLElement>("[aria-current]");
    if (!element || !line) return;
    const commentHeight = line.parentElement?.querySelector("p")?.offsetHeight ?? 0;
    element.scrollTop = player.playheadMs === 0 ? 0 : line.offsetTop - commentHeight;
  }, [current, lastDone]);
  const card = (
    <section class="card stack fills">
      <div>
        <h2>{scenario.title}</h2>
        <p class="muted">Covers {scenario.coveredRulesAndSections}</p>
      </div>
      <ol class="scroll script" ref={list} aria-label="Script">
        {Array.from(sections, ([first, lines]) => (
          <li key={first}>
            <p>{script[first]?.comment}</p>
            {lines.map(([i, { commands, output, endsAt }]) => (
              <div
                key={i}
                aria-current={i === current ? "step" : undefined}
                class={i > current ? "muted" : ""}
              >
                <button class="mono" onClick={() => updateAndRedraw(() => player.seek(endsAt))}>
                  {commands}
                </button>
                {i <= lastDone && output.length > 0 && <pre>{output.join("\n")}</pre>}
              </div>
            ))}
          </li>
        ))}
      </ol>
      <p class="visually-hidden" aria-live="polite">
        {!player.isPlayingContinuously &&
          done &&
          `${done.comment} ${[done.commands, ...done.output].join(". ")}`}
      </p>
    </section>
  );
  return (
    <PlaygroundLayout playback={playback} playbackPositionLabel={`${current + 1} of ${script.length}`}>
      {card}
    </PlaygroundLayout>
  );
}
