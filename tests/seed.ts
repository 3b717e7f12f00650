/**
 * Seeds all property tests: bunfig.toml loads this before the tests. TEST_SEED is a number, or "random" for a new seed, which
 * is printed. Without it, every run tries the same inputs.
 */
import { configureGlobal } from "fast-check";

const given = Bun.env["TEST_SEED"] || "1";
const seed = given === "random" ? Math.floor(Math.random() * 2 ** 31) : Number(given);
if (!Number.isSafeInteger(seed)) throw new Error(`TEST_SEED must be an integer or "random", not "${given}"`);
if (given === "random") process.stderr.write(`property tests run with TEST_SEED=${seed}\n`);
configureGlobal({ seed });
