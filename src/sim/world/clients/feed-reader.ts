import { RaftKvError } from "../../../base/errors.ts";
import { haveSamePayload } from "../../checks/raft/log-matching.ts";
import { check } from "../../checks/violation.ts";
import type { DirectToServerClient } from "./direct-client.ts";

/**
 * Reads log entries from a member, as a backup agent does. Checks that they are committed and contiguous, and that the
 * reported revision and time match them (rule K1).
 */
export function checkBackupLogFeed(client: DirectToServerClient): void {
  const { random, checks, fail } = client.cluster;
  const { id, state } = client.pickServer();
  if (state.kind !== "running") return;
  const { node } = state;
  const read = async (): Promise<void> => {
    const from = Math.max(1, node.appliedIndex + 1 - random.intSkewedToMin(0, 100));
    const batch = await node.logFeed.read(from);
    if (batch === null) return;
    const { entries, stateSummary } = batch;
    const areCommitted = entries.every((entry, n) => {
      const known = checks.committedLog.entryAt(from + n);
      return known?.index === entry.index && known.term === entry.term && haveSamePayload(known, entry);
    });
    const { model, stampChecker } = checks.stateMachineChecker;
    const [{ revision }] = model.statesFrom(from + entries.length - 1);
    const isMarked =
      stateSummary === null ||
      (stateSummary.revision === revision &&
        stateSummary.timeMs === stampChecker.latestStampMsAtIndex(stateSummary.index));
    check("Log feed", areCommitted && isMarked, () => {
      return `server ${id} feeds ${entries.length} entries from ${from} with the mark ${JSON.stringify(stateSummary)}, which the log does not have`;
    });
  };
  state.process.scheduleIoCallback(
    0,
    () => void read().catch((error: unknown) => error instanceof RaftKvError || fail(error)),
  );
}
