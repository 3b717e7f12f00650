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

export class FencePoller {
  /** The standby's state as the agent last read it. */
  standbyState: StandbyState | null = null;
  /**
   * Becomes true if a poll finds that the source's fence was lifted after a takeover had finished copying (phase
   * "sealed"). The agent resets it.
   */
  isFenceLifted = false;

  /**
   * Polls the source's fence whenever the phase is "sealed", in which a takeover has finished copying and waits for the
   * source to stop. Resolves after `until.end()` is called.
   */
  async run(parts: StandbySyncDependencies, fence: bigint, until: ConditionVariable): Promise<void> {
    for (; !until.isClosed(); await until.pause(FENCE_POLL_MS))
      if (this.standbyState && this.#shouldPollFence())
        await this.#pollFence(parts, this.standbyState, fence, until).catch(nullIfRaftKvError);
  }

  #shouldPollFence(): boolean {
    return !this.isFenceLifted && this.standbyState !== null && phaseOf(this.standbyState).name === "sealed";
  }

  async #pollFence(
    parts: StandbySyncDependencies,
    state: StandbyState,
    fence: bigint,
    until: ConditionVariable,
  ): Promise<void> {
    using source = await connectSource(sourceAccessOptions(parts, state), parts.clock, until);
    for (; this.#shouldPollFence() && !until.isClosed(); await until.pause(FENCE_POLL_MS)) {
      if (
        source.clusterId !== readStandbyNotes(state).source.clusterId ||
        (await fetchMemberIdsOfCorruptAlarms(source)).includes(fence)
      )
        continue;
      parts.log.warn("the fence is lifted, so the takeover has ended: do not stop the source");
      this.isFenceLifted = true;
      until.notifyAll();
    }
  }
}
