/**
 * Decides the next step of a member, at its start and while it serves. `decide` is a pure function, which
 * tests/server/lifecycle/search/ checks for small clusters.
 *
 *   flags, Helm values  --> intent ---+
 *   own directory --------> local ----+--> decide --> step --> act --+
 *   peers, platform ------> survey ---+                              |
 *           ^--------------------------------------------------------+
 *
 * automatic.ts decides for members with --auto-join, and manual.ts for all others. Both follow these rules:
 *
 *   1. No member bootstraps while it has evidence of an earlier cluster, unless a recovery order (order.ts) asks for exactly that.
 *   2. A member stops voting and acknowledging writes once it knows that an order declares it lost, or that its cluster was replaced.
 *   3. If a recovery leaves out committed entries, they stay on disk until an operator discards them, and `raftkv check` reports them.
 *   4. A start that may have lost acknowledged writes shows in `raftkv check`.
 *   5. An order acts once, and is harmless when it stays in the flags. Without a platform, only the members' files can tell that it has acted.
 *   6. If a majority of the members have intact files and can reach each other, they serve, unless rule 2 forbids it.
 *   7. A waiting member prints advice. Following it always leads to one serving cluster, with the data that the advice promised.
 */
import { assert } from "../../../base/assert.ts";
import { decideForAutoJoin } from "./automatic.ts";
import type { StartupFacts, NoFiles, OwnFilesState } from "./facts.ts";
import { decideForManualMembership } from "./manual.ts";
import { isActiveMembership } from "./own-peer-state.ts";
import { buildDecisionContext } from "./decision-context.ts";
import type { StartupStep } from "./step.ts";

export function decide(facts: StartupFacts): StartupStep {
  const { intent, local, survey } = facts;
  if (local.kind === "etcd") return { kind: "convert" };
  if (intent.kind === "manual")
    return assertValidStep(decideForManualMembership(intent, local, facts), local);
  if (survey === null) return { kind: "survey" };
  return assertValidStep(decideForAutoJoin(buildDecisionContext(intent, local, survey, facts)), local);
}

function assertValidStep(step: StartupStep, local: NoFiles | OwnFilesState): StartupStep {
  switch (step.kind) {
    case "bootstrap":
    case "join":
    case "apply":
      assert(local.kind === "empty", "only a member without files gets new ones");
      break;
    case "rejoin":
      assert(
        local.kind === "empty" || local.claimingCluster !== undefined,
        "a rejoin replaces only claimed files",
      );
      break;
    case "serve":
      assert(
        local.kind === "files" && isActiveMembership(local),
        "files that are pending or given up never run",
      );
      assert(local.condition !== "forked", "files with another history never run");
      break;
    case "force":
      assert(
        local.kind === "files" && isActiveMembership(local),
        "files that are pending or given up are not forced",
      );
      break;
    case "record":
      assert(local.kind === "files" && local.standing === "pending", "only pending files get the record");
      break;
    case "examine":
      assert(local.kind === "files" && local.logSummary === "unread", "a log is read once");
      break;
    default:
  }
  return step;
}
