/**
 * Decides how a member starts, from its flags and its files. The first row that fits counts:
 *
 *   flags                          files       step
 *   --force-new-cluster, refused   any         none      the start fails before this decision (forcing.ts)
 *   --force-new-cluster, new       any         force     (forcing.ts)
 *   data of etcd                   any         create    by a conversion
 *   any                            none        create    by bootstrap, join or rejoin (creation.ts); without such a flag, the start fails
 *   any                            forked      refuse    they have another history than the majority (D5)
 *   --auto-rejoin                  claimed     refuse    another cluster lists this address (claims.ts)
 *   any                            retired     rejoin    the files are set aside (rebuilding.ts)
 *   any                            damaged     rebuild   or else rejoin, or wait (rebuilding.ts)
 *   any                            present     resume
 *
 * Opening the files checks them. If that finds damage, the decision is made again. Unreadable and foreign files end the start unchanged.
 *
 * With --auto-join, this table comes first, and is consulted until it says "resume" (lifecycle/member-loop.ts). In all other cases the
 * member waits. The record and the wanted size come from a platform (lifecycle/model/platform.ts).
 *
 *   files                the others                                                  step
 *   none                 a leader lists this address                                 rejoin      (rejoin.ts)
 *   none                 a leader does not, and the member is wanted                 apply       to be added as a learner
 *   none, first member   no record, and all wanted members answer as empty           found       creates pending files
 *   none, a founder      no platform, and no cluster answers                         bootstrap   (bootstrap.ts)
 *   pending              another cluster has got the record, or has a leader         putAway
 *   pending              the record names them, or is as it was                      record      (lifecycle/steps/founding.ts)
 *   removed, replaced    an empty member would rejoin or apply                       putAway     (lifecycle/facts/own-files.ts)
 *   outdated             the same                                                    putAway
 *   any other            the record, or without one a leader, shows no other cluster resume      by the table above
 */
import { ForceMark } from "../facts/force-mark.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { hasDamagedState, isMarkedDamaged, isMarkedRetired } from "../../../engine/storage/rebuild/damage.ts";
import { CLAIMED_MARK, OTHER_HISTORY_MARK, serverFiles } from "../../../engine/storage/server-files.ts";
import type { Member } from "../../../engine/raft/entry.ts";
import type { Mark, Standing } from "../facts/own-files.ts";
import type { JoinFacts, SeenCluster } from "../facts/survey.ts";
import type { ServerOptions } from "../../options.ts";

export interface StartFacts {
  /** --force-new-cluster is given, and the previous start did not have it (B6). */
  readonly isForced: boolean;
  readonly isConversion: boolean;
  readonly hasStateFile: boolean;
  /** With --auto-rejoin only. */
  readonly isClaimed: boolean;
  readonly isForked: boolean;
  readonly isRetired: boolean;
  /** Also a member that has run, and has lost its state file (P7). */
  readonly isDamaged: boolean;
}

export type StartStep = "force" | "create" | "refuse" | "rejoin" | "rebuild" | "resume";

export function chooseStart(facts: StartFacts): StartStep {
  if (facts.isForced) return "force";
  if (facts.isConversion || (!facts.hasStateFile && !facts.isDamaged)) return "create";
  if (facts.isForked || facts.isClaimed) return "refuse";
  if (facts.isRetired) return "rejoin";
  return facts.isDamaged ? "rebuild" : "resume";
}

/** Changes nothing. Rejects with RaftKvError "io" if the directory or the state file cannot be read. */
export async function gatherFacts(
  fs: FileSystem,
  { stateDirectory, id, forced, creation, autoRejoins }: ServerOptions,
): Promise<StartFacts> {
  const files = serverFiles(stateDirectory, id);
  return {
    isForced: forced !== null && !new ForceMark(fs, stateDirectory, id).isSet,
    isConversion: creation?.kind === "convert",
    hasStateFile: fs.exists(files.stateFile),
    isClaimed: autoRejoins && fs.exists(`${files.directory}/${CLAIMED_MARK}`),
    isForked: fs.exists(`${files.directory}/${OTHER_HISTORY_MARK}`),
    isRetired: isMarkedRetired(fs, files),
    isDamaged: isMarkedDamaged(fs, files) || (await hasDamagedState(fs, files)),
  };
}

export type Obstacle =
  | "noPlatform"
  | "notWanted"
  | "notAllEmpty"
  | "noCluster"
  | "noLeader"
  | "severalClusters"
  | "removed"
  | "otherCluster";

export type JoinStep =
  | { readonly kind: "resume"; readonly own: Mark }
  | { readonly kind: "putAway" | "record"; readonly own: Mark }
  | { readonly kind: "found" | "bootstrap" }
  | { readonly kind: "apply"; readonly clusterId: string; readonly leader: string }
  | { readonly kind: "rejoin"; readonly cluster: SeenCluster; readonly member: Member }
  | { readonly kind: "wait"; readonly obstacle: Obstacle };

export function chooseJoin(facts: JoinFacts): JoinStep {
  if (facts.own === null) return withoutFiles(facts);
  const own = { ...facts.own, standing: standingOf(facts.own, facts) };
  if (own.standing === "pending") return withPendingFiles(own, facts);
  if (own.standing !== "replaced" && isForeign(own, facts)) return wait("otherCluster");
  if (own.standing === "new" || own.standing === "member") return { kind: "resume", own };
  const next = intoCluster(facts);
  // Without a platform, only an operator removes a member, and it must not come back by itself.
  if (own.standing === "removed" && !facts.hasPlatform && next.kind !== "rejoin") return wait("removed");
  return next.kind === "wait" ? next : { kind: "putAway", own };
}

/** Returns what the record and the other members show of the own files. */
export function standingOf(own: Mark, { view, clusters }: Pick<JoinFacts, "view" | "clusters">): Standing {
  const replaced = [...(view?.record?.replaced ?? []), ...clusters.flatMap((each) => each.formerClusters)];
  if (own.standing === "replaced" || replaced.includes(own.clusterId)) return "replaced";
  if (own.standing === "outdated") return "outdated";
  return clusters.some(({ hasRemovedOwn }) => hasRemovedOwn) ? "removed" : own.standing;
}

function isForeign({ clusterId }: Mark, { view, clusters, hasPlatform, address }: JoinFacts): boolean {
  if (clusterId === "") return false;
  if (view?.record) return view.record.clusterId !== clusterId;
  const led = clusters.filter(({ leader }) => leader !== null);
  if (led.some((cluster) => cluster.clusterId === clusterId)) return false;
  return led.some(({ members }) => hasPlatform || members.some((member) => member.address === address));
}

function withoutFiles(facts: JoinFacts): JoinStep {
  const { view, clusters, hasPlatform, ordinal } = facts;
  if (clusters.length > 0 || view?.record) return intoCluster(facts);
  if (!hasPlatform) return facts.isFounder ? { kind: "bootstrap" } : wait("noCluster");
  if (view === null) return wait("noPlatform");
  if (!isWanted(facts)) return wait("notWanted");
  if (facts.notEmpty.length > 0) return wait("notAllEmpty");
  return ordinal === 0 ? { kind: "found" } : wait("noCluster");
}

function withPendingFiles(own: Mark, facts: JoinFacts): JoinStep {
  const { view, clusters, notEmpty } = facts;
  if (view === null) return wait("noPlatform");
  if (view.record?.clusterId === own.clusterId) return { kind: "record", own };
  const hasLostSwap = view.record !== null && view.record.clusterId !== own.replaces;
  if (hasLostSwap || clusters.some(({ leader }) => leader !== null)) return { kind: "putAway", own };
  if (!isWanted(facts)) return wait("notWanted");
  // A volume may have returned since the files were created.
  return own.replaces || notEmpty.length === 0 ? { kind: "record", own } : wait("notAllEmpty");
}

/** Returns the step with which a member without files gets into the cluster that exists. */
function intoCluster(facts: JoinFacts): JoinStep {
  const { view, clusters, own } = facts;
  const [cluster, rival] = clusters
    .filter(
      ({ clusterId, leader }) => leader !== null && clusterId === (view?.record?.clusterId ?? clusterId),
    )
    .filter(({ clusterId }) => clusterId !== own?.clusterId || standingOf(own, facts) !== "replaced");
  if (view !== null && !isWanted(facts)) return wait("notWanted");
  if (!cluster?.leader) return wait("noLeader");
  if (rival !== undefined) return wait("severalClusters");
  const member = cluster.members.find(({ address }) => address === facts.address);
  if (member !== undefined) return { kind: "rejoin", cluster, member };
  if (facts.hasPlatform && view === null) return wait("noPlatform");
  return { kind: "apply", clusterId: cluster.clusterId, leader: cluster.leader };
}

function isWanted({ view, ordinal }: JoinFacts): boolean {
  return view !== null && ordinal !== null && ordinal < view.wantedSize;
}

function wait(obstacle: Obstacle): JoinStep {
  return { kind: "wait", obstacle };
}
