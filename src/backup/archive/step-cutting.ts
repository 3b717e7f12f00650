/**
 * A standby batches many revisions of its source cluster into one log entry. Each of those revisions must be restorable
 * (K1 in RULES.md), so this module lets a restore apply only the first part of an entry.
 */
import { requireDefined } from "../../base/assert.ts";
import { MessageCursor } from "../../base/protobuf/message-cursor.ts";
import type { Command } from "../../engine/kv/commands/command.ts";
import type { Revision } from "../../engine/kv/key-version.ts";
import { decodeCopiedVersionsAndLeases } from "../../engine/kv/standby/items.ts";
import {
  wouldReproduceSourceRevisions,
  visitCopiedVersionsAndLeases,
} from "../../engine/kv/standby/apply-step.ts";
import { runAllSteps } from "../../engine/kv/steps.ts";
import type { RevisionStore } from "../../engine/kv/store/revision-store.ts";

/** Returns a copy of a standby's replication command with only the changes up to `revision`; null if nothing is dropped. */
export function dropStandbyChangesAfterRevision(
  revision: Revision,
  command: Command | null,
  store: RevisionStore,
): Command | null {
  if (command?.kind !== "standby" || command.step.action !== "apply") return null;
  const { step } = command;
  if (
    runAllSteps(
      visitCopiedVersionsAndLeases(store, step, (item) => "id" in item || item.modRevision <= revision),
    )
  )
    return null;
  // Drop nothing from a command that the archived cluster refused. The shortened command might be valid, and the replay
  // would apply changes that the cluster never applied.
  const hasParts = step.parts === 0 || step.parts === store.stagedStandbyChunks.count;
  if (!hasParts || !runAllSteps(wouldReproduceSourceRevisions(store, step))) return null;
  const parts = Array.from({ length: step.parts }, (_, at) =>
    requireDefined(store.stagedStandbyChunks.read(at), "it is staged"),
  );
  const items = changesUpToRevision(revision, Buffer.concat([...parts, step.items]));
  return { ...command, step: { ...step, items, parts: 0, users: "" } };
}

function changesUpToRevision(revision: Revision, items: Buffer): Buffer {
  const cursor = new MessageCursor(items);
  for (const item of decodeCopiedVersionsAndLeases(items)) {
    if ("key" in item && item.modRevision > revision) break;
    cursor.nextTag();
    cursor.readMessage();
  }
  return items.subarray(0, cursor.offset);
}
