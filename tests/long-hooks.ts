/** `beforeAll` and `afterAll` for a file that has only long tests. Bun runs the hooks of a file even if it declares no test. */
import { afterAll, beforeAll } from "bun:test";
import { RUNS_LONG_TESTS } from "./long-test.ts";

export const beforeLongTests: typeof beforeAll = RUNS_LONG_TESTS ? beforeAll : () => {};
export const afterLongTests: typeof afterAll = RUNS_LONG_TESTS ? afterAll : () => {};
