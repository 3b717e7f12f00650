/** Watches the fence of a takeover, which may have been interrupted. It goes on while the standby is down. */
import type { Condition } from "../../backup/agent/condition.ts";
import { nullIfExpected } from "../../base/errors.ts";
import type { StandbyNotes } from "../../net/wire/wire.ts";
import type { FollowParts } from "../parts.ts";
import { connectSource } from "../source.ts";
import { alarmsOf } from "./fence.ts";

const POLL_MS = 250;

export class FenceWatch {
  /** The last ones that the agent has read. */
  notes: StandbyNotes | null = null;
  /** Whether the fence was missing after those notes had called the source sealed. The agent resets it. */
  isLifted = false;

  /** Resolves when `until` ends. */
  async run(parts: FollowParts, fence: bigint, until: Condition): Promise<void> {
    for (; !until.hasEnded(); await until.pause(POLL_MS))
      if (this.#isDue()) await this.#watch(parts, fence, until).catch(nullIfExpected);
  }

  #isDue(): boolean {
    return !this.isLifted && (this.notes?.sealedMs ?? 0) > 0;
  }

  async #watch({ source: side, clock, log }: FollowParts, fence: bigint, until: Condition): Promise<void> {
    using source = await connectSource(side, clock, until);
    for (; this.#isDue() && !until.hasEnded(); await until.pause(POLL_MS)) {
      if (source.clusterId !== this.notes?.sourceClusterId || (await alarmsOf(source)).includes(fence))
        continue;
      log.warn("the fence is lifted, so the takeover has ended: do not stop the source");
      this.isLifted = true;
      until.changed();
    }
  }
}
