import { expect, setDefaultTimeout, test } from "bun:test";
import { raftkv } from "../cli/raftkv-process.ts";

/** Far more than the 10 s of CPU time that these seeds cost: only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

/** `raftkv simulate --seeds 30000` is the full test. */
const SEEDS = 11;

test(`${SEEDS} simulated clusters violate no property`, async () => {
  // Each worker would compile the same code again.
  const { exitCode, stdout, stderr } = await raftkv(["simulate", "--seeds", `${SEEDS}`, "--jobs", "1"]);
  expect(`${stdout}${stderr}`).toContain(`seeds 1 to ${SEEDS}: every property held`);
  expect(exitCode).toBe(0);
});
