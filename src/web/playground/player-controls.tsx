import { useLayoutEffect } from "preact/hooks";
import type { Playback } from "./use-playback.ts";

const SPEEDS = [0.25, 0.5, 1, 2, 5, 25];
const SLIDER_STEPS = 500;

/**
 * CSS selectors for elements that handle the arrow keys or the space bar themselves. The playback shortcut for such a
 * key is ignored while the element has the focus.
 */
const ELEMENTS_THAT_USE_ARROW_KEYS = "input, select, .scroll";
const ELEMENTS_THAT_USE_SPACE_KEY = `${ELEMENTS_THAT_USE_ARROW_KEYS}, button, [role=button]`;

export function PlayerControls({
  playback,
  position,
}: {
  readonly playback: Playback;
  readonly position: string;
}) {
  const { player, updateAndRedraw } = playback;
  const { start, end } = player.recording;
  const toggle = (): void =>
    updateAndRedraw(() => (player.isPlayingContinuously ? player.seek(player.playheadMs) : player.play()));
  const step = (): void => updateAndRedraw(() => player.stepToNextEvent());
  const back = (): void => updateAndRedraw(() => player.stepBack());
  useLayoutEffect(() => {
    const onKey = (event: KeyboardEvent): void => {
      const { key, target, altKey, ctrlKey, metaKey, shiftKey } = event;
      const action = { " ": toggle, ArrowRight: step, ArrowLeft: back }[key];
      if (action === undefined || altKey || ctrlKey || metaKey || shiftKey) return;
      if (
        target instanceof Element &&
        target.matches(key === " " ? ELEMENTS_THAT_USE_SPACE_KEY : ELEMENTS_THAT_USE_ARROW_KEYS)
      )
        return;
      event.preventDefault();
      action();
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, [player]);
  return (
    <div class="row player" role="group" aria-label="Player">
      <button class="primary" title="Space" aria-keyshortcuts="Space" onClick={toggle}>
        {player.isPlayingContinuously ? "Pause" : "Play"}
      </button>
      <button
        title="Left arrow"
        aria-keyshortcuts="ArrowLeft"
        aria-disabled={player.playheadMs === start}
        onClick={back}
      >
        Back
      </button>
      <button
        title="Right arrow"
        aria-keyshortcuts="ArrowRight"
        aria-disabled={player.hasEnded}
        onClick={step}
      >
        Step
      </button>
      <select
        aria-label="Speed"

        onInput={({ currentTarget }) =>
          updateAndRedraw(() => (player.speedMultiplier = Number(currentTarget.value)))
        }
      >
        {SPEEDS.map((speed) => (
          <option key={speed} value={`${speed}`} selected={speed === player.speedMultiplier}>
            {speed}×
          </option>
        ))}
      </select>
      <div class="slider">
        <input
          type="range"
          aria-label="Position"
          aria-valuetext={position}
          max={SLIDER_STEPS}
          value={
            end - player.playheadMs < 1
              ? SLIDER_STEPS
              : Math.round((SLIDER_STEPS * (player.playheadMs - start)) / (end - start))
          }
          onInput={({ currentTarget }) =>
            updateAndRedraw(() =>
              player.seek(start + (end - start) * (currentTarget.valueAsNumber / SLIDER_STEPS)),
            )
          }
        />
        <span class="muted" aria-hidden="true">
          {position}
        </span>
      </div>
    </div>
  );
}
