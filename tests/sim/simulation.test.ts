import { expect, setDefaultTimeout } from "bun:test";
import { raftkv } from "../cli/raftkv-process.ts";
import { longTest } from "../long-test.ts";

/** Far more than the few seconds of CPU time that these seeds cost: only a run that hangs takes this long. */
setDefaultTimeout(1_200_000);

/** `raftkv simulate --seeds 30000` is the full test. These seeds have each kind of run. */
const FIRST = 8;
const SEEDS = 4;

longTest(`${SEEDS} simulated clusters violate no property`, async () => {
  // Each worker would compile the same code again.
  const { exitCode, stdout, stderr } = await raftkv([
    "simulate",
    "--from",
    `${FIRST}`,
    "--seeds",
    `${SEEDS}`,
    "--jobs",
    "1",
  ]);
  expect(`${stdout}${stderr}`).toContain(`seeds ${FIRST} to ${FIRST + SEEDS - 1}: every property held`);
  expect(exitCode).toBe(0);
});
