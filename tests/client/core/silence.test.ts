import { expect, test } from "bun:test";
import { LIVENESS_CHECK_INTERVAL_MS, SilenceDetector } from "../../../src/client/core/silence.ts";

test("a download excuses silence only until it is answered", () => {
  const silence = new SilenceDetector(LIVENESS_CHECK_INTERVAL_MS);
  const receivedBytes = 1_000_000;
  const isTooLongAfterTwoChecks = (): boolean => {
    silence.updateSilentTime(receivedBytes);
    silence.updateSilentTime(receivedBytes);
    return silence.hasTimedOut;
  };
  expect(isTooLongAfterTwoChecks()).toBe(false);
  silence.recordAnswer();
  expect(isTooLongAfterTwoChecks()).toBe(true);
});
