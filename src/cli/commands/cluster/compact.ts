/** `raftkv compact`: discards old revisions, to free their space. */
import {
  newestRevision,
  resolvePastPoint,
  revisionText,
  type ResolvedRevision,
  type RevisionHistorySource,
} from "../../../backup/undo/history-source.ts";
import type { RevisionOrTime } from "../../../backup/undo/past-point.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { isCompacted } from "../../../client/core/classify.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { booleanFlag, optionalArgument } from "../../shared/command.ts";
import { successResult } from "../../shared/result.ts";
import { confirmAtTerminal } from "../../shared/terminal.ts";
import { revisionOrTimeReader } from "../../shared/values.ts";
import { openClusterHistory } from "../keys/past-options.ts";

const CONSEQUENCES =
  "The current keys stay, but undo, history, --at and later snapshots lose those revisions. A watch or a standby that " +
  "has not reached them must read all keys again.";

export const compactCommand = defineClientCommand({
  name: "compact",
  summary: "Discard the history, to free the space of deleted keys and old values",
  details:
    `${CONSEQUENCES} A continuous backup keeps its own history.\n\n` +
    "The command says what it would discard, and asks. Without a terminal, it needs --yes. It works on a full disk. " +
    'If the storage quota was reached, run "raftkv alarm disarm" afterwards.',
  arguments: {
    point: optionalArgument(
      revisionOrTimeReader,
      "The oldest revision to keep, or a time. If not given, the current revision",
    ),
  },
  options: { yes: booleanFlag("Do not ask") },
  defaultTimeoutSeconds: 30,
  examples: ["compact", 'compact "1h ago" --yes'],
  async run(values) {
    await using cleanup = new AsyncDisposableStack();
    const { etcd, cluster } = openClusterHistory(values, cleanup);
    const { revision: oldest } = await cluster.lookUpRevisionTime({ revision: 1 });
    const kept = await findOldestToKeep(cluster, values.point, oldest);
    if (kept === null || kept.revision <= oldest) {
      const json = { ok: true, revision: oldest, discarded: false };
      return successResult(`nothing to discard: the history begins at revision ${oldest}`, json);
    }
    const history = `the history from revision ${oldest} until just before ${revisionText(kept)}`;
    if (!values.yes) confirm(`This discards ${history} for good. ${CONSEQUENCES}`);
    await etcd.call("KV/Compact", { revision: kept.revision }).catch((error: unknown) => {
      // An automatic compaction may have discarded these revisions meanwhile.
      if (!isCompacted(error)) throw error;
    });
    return successResult(`discarded ${history}`, { ok: true, revision: kept.revision, discarded: true });
  },
});

/** Resolves to the revision that `point` means, or to null if the history begins after it. */
async function findOldestToKeep(
  cluster: RevisionHistorySource,
  point: RevisionOrTime | null,
  oldest: number,
): Promise<ResolvedRevision | null> {
  const wanted = point ?? { kind: "revision", revision: await newestRevision(cluster) };
  const query = wanted.kind === "time" ? { timeMs: wanted.timeMs } : { revision: wanted.revision };
  const { outcome, revision } = await cluster.lookUpRevisionTime(query);
  const isBeforeFirstWrite = outcome === "unknown" && revision > 0 && revision <= oldest + 1;
  return outcome === "compacted" || isBeforeFirstWrite ? null : resolvePastPoint(cluster, wanted);
}

function confirm(plan: string): void {
  if (!process.stdin.isTTY || !isTerminal("stdout"))
    throw new RaftKvError("failedPrecondition", `nothing was changed. ${plan} To go on, add --yes`);
  confirmAtTerminal(`${plan}\nGo on?`);
}
