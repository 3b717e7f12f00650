/** Tells the observers of a node about applied entries that change the cluster itself. */
import type { Command } from "../kv/commands/command.ts";
import type { Entry } from "../raft/entry.ts";
import type { Raft } from "../raft/raft.ts";
import type { NodeObserver } from "./node-parts.ts";

export function notifyReconfigured(observers: readonly NodeObserver[], entry: Entry, raft: Raft): void {
  for (const observer of observers)
    observer.onMembershipChanged?.(
      entry,
      raft.configurationAt(entry.index - 1),
      raft.configurationAt(entry.index),
    );
}

/** Reports changes of users, changes of cluster settings, compactions and jumps. Other commands are ignored. */
export function notifyIfAdminCommand(
  observers: readonly NodeObserver[],
  entry: Entry,
  command: Command,
): void {
  const { kind } = command;
  if (kind !== "auth" && kind !== "clusterInfo" && kind !== "compact" && kind !== "jump") return;
  for (const observer of observers) observer.onAdminCommandApplied?.(entry, command);
}
