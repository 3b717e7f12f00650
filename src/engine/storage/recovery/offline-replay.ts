/**
 * Applies the log of a stopped server. Damaged values can be repaired only from local files, because peers cannot be
 * asked (rule B5).
 *
 * A force and a backup of the directory can fall back on the copy of a damaged state file. A force applies every entry,
 * except a transaction whose `<` or `>` comparison needs a value that was lost to disk damage.
 */
import { decodeCommand } from "../../kv/commands/command-codec.ts";
import type { DamagedValueError } from "../../kv/damaged-values.ts";
import type { KvStateMachine } from "../../kv/state-machine.ts";
import type { Entry } from "../../raft/entry.ts";
import type { IntactValueFinder } from "../rebuild/spare-copies.ts";

/**
 * Applies the next entry as a running member would, but never waits for a peer to repair a value. Normally resolves to
 * null.
 *
 * A transaction that tests a stored value with less-than or greater-than must read that value. If the value is damaged
 * and has no intact copy, the whole transaction is skipped, and the result is a message that says so. Rejects with
 * DamagedValueError if a file that may have a copy cannot be read.
 */
export async function applyOffline(
  machine: KvStateMachine,
  { index, payload }: Entry,
  spares: IntactValueFinder,
  spillValues: () => Promise<void>,
): Promise<string | null> {
  if (payload.kind !== "command") {
    machine.skipNonCommandEntry(index);
    return null;
  }
  const { damagedValues } = machine.store.segments;
  damagedValues.onDamageFound = () => {};
  try {
    let result = machine.beginApply(index, decodeCommand(payload.command));
    for (; result === null; result = machine.resumeApply()) {
      // On a standby, a single entry can build a whole new store. Write its values to disk along the way, because they
      // may not fit into memory.
      if (machine.storeBeingCopiedFromSource !== null) await spillValues();
      const { damagedValueBlockingApply } = machine;
      if (damagedValueBlockingApply === null) continue;
      if (damagedValueBlockingApply.mayApplyLogWithoutRepair) {
        machine.skipBlockedEntry();
        return `the transaction in entry ${index} compares ${damagedValueBlockingApply.valueDescription}, which is lost`;
      }
      await repairOrMarkLost(machine, damagedValueBlockingApply, spares);
    }
    return null;
  } finally {
    damagedValues.onDamageFound = null;
  }
}

async function repairOrMarkLost(
  machine: KvStateMachine,
  damaged: DamagedValueError,
  spares: IntactValueFinder,
): Promise<void> {
  const { segments } = machine.store;
  const remains = segments.readUnverifiedValue(damaged.versionId);
  const spare = await spares.find(damaged.identity);
  for (const bytes of [remains, spare]) if (bytes instanceof Uint8Array) segments.repairValue(damaged, bytes);
  if (damaged.isRepairedOrCompacted) return;
  if (remains === null || spare === "unknown") throw damaged;
  damaged.intactCopySearchState = "lost";
  damaged.mayApplyLogWithoutRepair = true;
}
