/** Watches the fence of a takeover, which may have been interrupted. It goes on while the standby is down. */
import type { Condition } from "../../backup/agent/condition.ts";
import { nullIfExpected } from "../../base/errors.ts";
import type { StandbyState } from "../../net/wire/wire.ts";
import { alarmsOf } from "../rpc/fence.ts";
import { notesOf } from "../notes.ts";
import type { FollowParts } from "../parts.ts";
import { phaseOf } from "../phase.ts";
import { connectSource, sourceSideOf } from "../source.ts";

const POLL_MS = 250;

export class FenceWatch {
  /** The last one that the agent has read. */
  state: StandbyState | null = null;
  /** Whether the fence was missing although that state is sealed. The agent resets it. */
  isLifted = false;

  /** Resolves when `until` ends. */
  async run(parts: FollowParts, fence: bigint, until: Condition): Promise<void> {
    for (; !until.hasEnded(); await until.pause(POLL_MS))
      if (this.state && this.#isDue())
        await this.#watch(parts, this.state, fence, until).catch(nullIfExpected);
  }

  #isDue(): boolean {
    return !this.isLifted && this.state !== null && phaseOf(this.state).name === "sealed";
  }

  async #watch(parts: FollowParts, state: StandbyState, fence: bigint, until: Condition): Promise<void> {
    using source = await connectSource(sourceSideOf(parts, state), parts.clock, until);
    for (; this.#isDue() && !until.hasEnded(); await until.pause(POLL_MS)) {
      if (source.clusterId !== notesOf(state).source.clusterId || (await alarmsOf(source)).includes(fence))
        continue;
      parts.log.warn("the fence is lifted, so the takeover has ended: do not stop the source");
      this.isLifted = true;
      until.changed();
    }
  }
}
