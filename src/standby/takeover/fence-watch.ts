/**
 * Lets the agent detect that somebody has lifted the source's fence, even if the takeover command was interrupted or
 * the standby is down.
 */
import type { ConditionVariable } from "../../backup/agent/condition.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { fetchMemberIdsOfCorruptAlarms } from "../rpc/fence.ts";
import { readStandbyNotes } from "../notes.ts";
import type { StandbySyncDependencies } from "../dependencies.ts";
import { phaseOf } from "../phase.ts";
import { connectSource, sourceAccessOptions } from "../source.ts";

const FENCE_POLL_MS = 250;

/** The standby's state, and the local time at which the agent asked for it. */
interface StateReading {
  readonly state: StandbyState;
  readonly askedMs: number;
}

/** A poll that has found the fence lifted. */
interface LiftedFence {
  /** The standby's state as it was known when the poll began. */
  readonly state: StandbyState;
  /** The standby's wall-clock time when the poll began, or slightly later. */
  readonly polledAtMs: number;
}

export class FencePoller {
  #reading: StateReading | null = null;
  #lifted: LiftedFence | null = null;

  /** Whether the source's fence was lifted after the current takeover had finished copying (phase "sealed"). */
  get isFenceLifted(): boolean {
    return this.#lifted !== null;
  }

  /** Stores the standby's latest state, and forgets a lifted fence that belongs to an earlier takeover. */
  recordStandbyState(state: StandbyState, askedMs: number): void {
    this.#reading = { state, askedMs };
    if (this.#lifted !== null && isObsolete(this.#lifted, state)) this.#lifted = null;
  }

  /**
   * Polls the source's fence whenever the phase is "sealed", in which a takeover has finished copying and waits for the
   * source to stop. Resolves after `until.end()` is called.
   */
  async run(parts: StandbySyncDependencies, fence: bigint, until: ConditionVariable): Promise<void> {
    for (; !until.isClosed(); await until.pause(FENCE_POLL_MS)) {
      const reading = this.#readingToCheck();
      if (reading !== null)
        await this.#pollFence(parts, reading.state, fence, until).catch(nullIfRaftKvError);
    }
  }

  /** Returns the latest reading if it calls for a poll of the fence, or else null. */
  #readingToCheck(): StateReading | null {
    const reading = this.#reading;
    return !this.isFenceLifted && reading !== null && phaseOf(reading.state).name === "sealed"
      ? reading
      : null;
  }

  async #pollFence(
    parts: StandbySyncDependencies,
    state: StandbyState,
    fence: bigint,
    until: ConditionVariable,
  ): Promise<void> {
    using source = await connectSource(sourceAccessOptions(parts, state), parts.clock, until);
    for (; !until.isClosed(); await until.pause(FENCE_POLL_MS)) {
      const reading = this.#readingToCheck();
      if (reading === null) return;
      const polledAtMs = reading.state.timeMs + parts.clock.nowMs() - reading.askedMs;
      if (
        source.clusterId !== readStandbyNotes(state).source.clusterId ||
        (await fetchMemberIdsOfCorruptAlarms(source)).includes(fence)
      )
        continue;
      const lifted: LiftedFence = { state: reading.state, polledAtMs };
      // The takeover may have been aborted, and even repeated, while the poll was in flight.
      if (isObsolete(lifted, (this.#reading ?? reading).state)) continue;
      parts.log.warn("the fence is lifted, so the takeover has ended: do not stop the source");
      this.#lifted = lifted;
      until.notifyAll();
    }
  }
}

/**
 * Returns whether the standby's copy no longer counts as complete, or another command has completed it again since the
 * poll. A command that cannot reach the source also replaces the writer, but leaves the phase's time as it is.
 */
function isObsolete({ state, polledAtMs }: LiftedFence, latest: StandbyState): boolean {
  const [before, now] = [phaseOf(state), phaseOf(latest)];
  if (before.name !== "sealed" || now.name !== "sealed") return true;
  return latest.agent !== state.agent && now.atMs > Math.max(before.atMs, polledAtMs);
}
