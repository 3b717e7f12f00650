import { useLayoutEffect, useState } from "preact/hooks";
import type { Player } from "../../sim/playback/player.ts";
import { frameAt, type PlaybackFrame } from "../../sim/playback/recording.ts";

/**
 * The most time that one animation frame may advance. A hidden tab gets no frames, so its next frame would otherwise
 * simulate all the time that has passed.
 */
const MAX_FRAME_SECONDS = 0.25;

export const REDUCED_MOTION_QUERY = matchMedia("(prefers-reduced-motion: reduce)");

export interface Playback {
  readonly player: Player;
  readonly frame: PlaybackFrame;
  /** Runs something that changes the player or its recording, and draws the result. */
  readonly updateAndRedraw: (change: () => void) => void;
}

/** Re-renders the calling component on every animation frame during playback. Requests no frames while paused. */
export function usePlayback(player: Player): Playback {
  const [, redraw] = useState({});
  const update = (change: () => void): void => {
    change();
    if (REDUCED_MOTION_QUERY.matches) player.skipToEndOfStepAnimation();
    redraw({});
  };
  useLayoutEffect(() => {
    if (!player.isAnimating) return undefined;
    let lastMs = Infinity;
    let frame = requestAnimationFrame(function onFrame(nowMs) {
      update(() =>
        player.advanceByRealSeconds(Math.max(0, Math.min((nowMs - lastMs) / 1000, MAX_FRAME_SECONDS))),
      );
      lastMs = nowMs;
      frame = requestAnimationFrame(onFrame);
    });
    return () => cancelAnimationFrame(frame);
  }, [player, player.isAnimating]);
  return { player, frame: frameAt(player.recording, player.playheadMs), updateAndRedraw: update };
}
