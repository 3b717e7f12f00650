import { expect, test } from "bun:test";
import { pause } from "../../src/base/clock.ts";
import { StandbyClaim } from "../../src/standby/claim.ts";
import { after, ask } from "./histories.ts";

test("an agent leaves a new claim alone, although that still has the notes of a released one", () =>
  after({ common: "a=1" }, async (pair) => {
    const answer = await ask(pair, async ({ parts, claim }) => {
      const { standby } = claim;
      await claim.release();
      const former = await standby.requireState();
      const atMember = standby.atMember.bind(standby);
      // The agent looks between the claim's first two steps.
      standby.atMember = async (use) => {
        standby.atMember = atMember;
        const result = await atMember(use);
        pair.startAgent();
        await pause(parts.clock, 1500);
        return result;
      };
      using taken = await StandbyClaim.take(parts, standby, former);
      return taken.notes.agent.isIdle;
    });
    expect(answer).toBe(false);
  }));
