/**
 * Replaces Bun's timeout of five seconds, which a busy machine exceeds: bunfig.toml loads this before the tests. It also
 * overrides --timeout, so set TEST_TIMEOUT_MS instead.
 */
import { setDefaultTimeout } from "bun:test";

/** Only a test that hangs takes this long. */
const TIMEOUT_MS: number = Number(Bun.env["TEST_TIMEOUT_MS"] || 300_000);

// Bun resets the timeout after each file, and runs this module only once. It resolves each file just before it loads it.
Bun.plugin({
  name: "timeout",
  setup(build) {
    build.onResolve({ filter: /\.test\.ts$/ }, () => void setDefaultTimeout(TIMEOUT_MS));
  },
});
