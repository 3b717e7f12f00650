/** Describes an upgrade that can still be taken back (rule V6). That is a normal state, not a problem. */
import { clusterVersionOrDefault } from "../engine/kv/cluster-version.ts";
import type { MemberStatus } from "../net/wire/wire.ts";
import { raftkvCommandText, type SuggestedConnectionFlags } from "./command-text.ts";

export interface UpgradeWait {
  readonly toVersion: number;
  /** The end of the last member's wait, in ISO format. */
  readonly endsAt: string;
  readonly isOver: boolean;
}

/** Returns the wait, or null unless every member that answers runs a release with a higher cluster version. */
export function upgradeWaitOf(members: readonly MemberStatus[]): UpgradeWait | null {
  const servers = members.flatMap(({ server }) => (server?.clusterId ? server : []));
  const ends = servers.flatMap(({ upgradeWaitEndsAtMs }) => upgradeWaitEndsAtMs ?? []);
  if (ends.length === 0 || ends.length < servers.length) return null;
  return {
    toVersion: Math.min(...servers.map(({ supportedVersion }) => clusterVersionOrDefault(supportedVersion))),
    endsAt: new Date(Math.max(...ends)).toISOString().replace(/\.\d+/, ""),
    isOver: servers.every(
      ({ upgradeWaitEndsAtMs = 0, timeOfDayMs = 0 }) => upgradeWaitEndsAtMs <= timeOfDayMs,
    ),
  };
}

export function describeUpgradeWait(
  members: readonly MemberStatus[],
  flags: SuggestedConnectionFlags,
): readonly string[] {
  const wait = upgradeWaitOf(members);
  if (wait === null) return [];
  const rises = `the cluster version rises to ${wait.toVersion}`;
  const finish = raftkvCommandText(flags, "upgrade", "finish");
  const back = "The members can go back to the previous release";
  // The leader may reach a member that the caller does not, so a silent member promises no more time.
  if (members.some(({ server }) => !server?.clusterId))
    return [
      wait.isOver
        ? `The wait after the upgrade is over for the members that answer, so ${rises} once the leader finds that all are ready.`
        : `${back} at least until ${wait.endsAt}. Once all answer, ${finish} raises the cluster version to ${wait.toVersion}.`,
    ];
  return [
    wait.isOver
      ? `The wait after the upgrade is over, so ${rises} as soon as all members have caught up.`
      : `${back} until ${wait.endsAt}. Then ${rises}. To raise it now, run ${finish}.`,
  ];
}
