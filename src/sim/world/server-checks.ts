/** Reports a server's events to the invariant checks, and verifies that its files would survive a power loss. */
import type { NodeEvent } from "../../engine/node/node-event.ts";
import { openServerStorage } from "../../engine/storage/server-storage.ts";
import type { EnvironmentWithChecks } from "../checks/observed-node.ts";
import { Violation } from "../checks/violation.ts";
import { STATE_DIRECTORY, type SimDisk } from "./disk.ts";
import type { MemberId, Term } from "../../engine/raft/entry.ts";
import { checkUpgradeHasWaited } from "./upgrade.ts";

interface CheckedServer {
  readonly id: MemberId;
  readonly disk: SimDisk;
  readonly isDamaged: boolean;
  readonly checksPowerLoss: boolean;
  readonly state:
    | { readonly kind: "running"; readonly machine: { pinInvalidationCount: number } }
    | { readonly kind: "empty" | "down" | "starting" | "refused" };
  readonly termsOfElectionTimeouts: Term[];
  installedSnapshotCount: number;
}

export function reportNodeEventToChecks(
  server: CheckedServer,
  event: NodeEvent,
  environment: EnvironmentWithChecks,
): void {
  const { faultCounter, checks } = environment;
  switch (event.kind) {
    case "clusterVersionRaised":
      checkUpgradeHasWaited(server.id, event.version, environment);
      break;
    case "snapshotTaken":
      faultCounter.increment("snapshotTaken");
      break;
    case "repaired":
      faultCounter.increment("damageFound");
      break;
    case "votesAgain":
      checks.electionChecker.onCaughtUp(server.id);
      break;
    case "becamePreCandidate":
      server.termsOfElectionTimeouts.push(event.term);
      break;
    case "transferFailed":
      faultCounter.increment("transferFailed");
      checks.timeoutChecker.onLeaderTransferFailed(server.id);
      break;
    case "slowClientsDropped":
      if (server.state.kind === "running") server.state.machine.pinInvalidationCount += 1;
      break;
    case "installed":
      faultCounter.increment("snapshotInstalled");
      server.installedSnapshotCount += 1;
      checks.timeoutChecker.onSnapshotInstalled(server.id);
      checks.availabilityChecker.recordInstalledSnapshot();
      break;
    default:
  }
}

/**
 * Checks that the server would recover correctly if the power failed now. This runs whenever the state file is replaced
 * or a write is reported as durable. It catches brief unsafe windows that random power losses would seldom hit, such as
 * one between two steps of a snapshot installation.
 */
export function checkSurvivesPowerLoss(server: CheckedServer, { checks, fail }: EnvironmentWithChecks): void {
  if (server.state.kind !== "running" || server.isDamaged || !server.checksPowerLoss) return;
  const expected = checks.expectedDiskOf(server.id);
  if (!server.disk.isDirty && !expected.isInstallingSnapshot) return;
  openServerStorage(server.disk.filesAfterPowerLoss, STATE_DIRECTORY, server.id)
    .then(({ recovered }) => expected.checkRecovery(recovered, false))
    .catch((error: unknown) => {
      fail(new Violation("Recovery", `if server ${server.id} lost power now: ${String(error)}`));
    });
}
