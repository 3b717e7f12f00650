import { expect, test } from "bun:test";
import { pause } from "../../src/base/clock.ts";
import { StandbyWriter } from "../../src/standby/claim.ts";
import { after, ask } from "./histories.ts";

test("an agent leaves a new claim alone, although that still has the notes of a released one", () =>
  after({ common: "a=1" }, async (pair) => {
    const answer = await ask(pair, async ({ dependencies, writer }) => {
      const { standby } = writer;
      await writer.saveNotesAndReleaseWriteAccess();
      const former = await standby.fetchStandbyStateOrFail();
      const atMember = standby.withMemberConnection.bind(standby);
      // The agent looks between the claim's first two steps.
      standby.withMemberConnection = async (use) => {
        standby.withMemberConnection = atMember;
        const result = await atMember(use);
        pair.startAgent();
        await pause(dependencies.clock, 1500);
        return result;
      };
      using taken = await StandbyWriter.acquireWriteAccess(dependencies, standby, former);
      return taken.notes.agent.hasReleasedWriteAccess;
    });
    expect(answer).toBe(false);
  }));
