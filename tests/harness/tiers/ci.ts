/**
 * Ends `.ci/run` with the summary of both tiers, in which a test that neither has run is a failure. The arguments name the
 * steps that have failed.
 */
import { conclude, savedResults, withoutSkips } from "./summary.ts";

const steps = Bun.argv.slice(2).map((name) => ({ name, outcome: "failed" as const }));
conclude(withoutSkips([...steps, ...savedResults("test"), ...savedResults("test-long")]));
