import { test } from "bun:test";

export const RUNS_LONG_TESTS = Boolean(process.env["RAFTKV_LONG_TESTS"]);

/** A test that `make test` skips. `make soak` runs every file that imports this one. */
export const longTest = test.skipIf(!RUNS_LONG_TESTS);
