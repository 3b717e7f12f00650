/** Gives a standby a snapshot of its source, unless that could destroy the better copy. */
import { RaftKvError } from "../base/errors.ts";
import { countKeys, latestRevision } from "./calls.ts";
import { Claim } from "./claim.ts";
import { isKin } from "./kinship.ts";
import type { Link } from "./link.ts";
import type { FollowParts } from "./parts.ts";
import { SourceSnapshot } from "./snapshot.ts";
import { usersMarkOf } from "./users.ts";
import { StandbyClient } from "./standby-client.ts";
import { connectSource } from "./source.ts";
import { refusal, requireStandby } from "./takeover/plan.ts";
import { advertisedAddresses } from "./takeover/source-members.ts";

const REASONS = {
  first: "the standby was empty",
  asked: "the operator asked for it",
  compacted: "the source compacted revisions that the standby had not got",
  parted: "the source has another history than before, as after a restore",
} as const;

type LoadReason = keyof typeof REASONS;

export function keptData(why: string): RaftKvError {
  const choices =
    'To use that, stop the source, and run "raftkv follow takeover --source-is-lost". To replace it, run "raftkv follow run --reload"';
  return new RaftKvError("failedPrecondition", `${why}, so the standby keeps its data. ${choices}`);
}

/** Rejects with RaftKvError. */
export async function load(
  parts: FollowParts,
  source: Link,
  claim: Claim,
  reason: LoadReason,
): Promise<void> {
  const { log, clock } = parts;
  const [loadReason, formerRevision] = [REASONS[reason], claim.state.revision];
  const hasData = formerRevision > 1 || (await countKeys(claim.standby, 0)) > 0;
  const isGuarded = hasData && reason !== "asked";
  const unrelated = (why: string): RaftKvError => {
    claim.note({ wasUnrelated: true });
    return keptData(why);
  };
  const [currentMs, sourceRevision] = [claim.timeMs, await latestRevision(source)];
  if (isGuarded && sourceRevision === 1) throw unrelated("the source has come back empty");
  if (hasData && sourceRevision === 1)
    throw new RaftKvError("failedPrecondition", "the source is empty: to follow it, create a new standby");
  if (isGuarded && claim.notes.differentRevision > 0) throw keptData("a comparison has found a difference");
  const [usersMark, advertised] = [await usersMarkOf(source), await advertisedAddresses(source)];
  await using snapshot = await SourceSnapshot.download(source, parts);
  if (isGuarded && !(await isKin(snapshot, source, claim, clock)))
    throw unrelated(
      "the source has too little in common with the standby: it has lost its data, or is another cluster",
    );
  log[reason === "first" ? "info" : "warn"](`loading a new snapshot: ${loadReason}`, {
    bytes: snapshot.bolt.file.size,
  });
  await claim.save({ isLoading: true, loadReason, fault: "" });
  const { users, usersDigest } = await snapshot.users(parts);
  const staged = await claim.stage(snapshot.items());
  const { revision, compactedRevision } = snapshot;
  const unproven = { equalMs: 0, equalRevision: 0, differentRevision: 0, compareByMs: 0 };
  const origin = {
    source: parts.source.addresses,
    advertised,
    sourceClusterId: source.clusterId,
    sourceRevision: revision,
    surplusEntries: -revision,
    formerRevision: Math.max(claim.notes.formerRevision, claim.notes.sourceRevision),
  };
  await claim.step(
    { action: "load", ...staged, users, revision, compactedRevision },
    {
      ...unproven,
      ...origin,
      usersDigest,
      usersMark,
      currentMs,
      isLoading: false,
      hasParted: false,
      wasUnrelated: false,
      sealedMs: 0,
    },
  );
  log.info("the snapshot is loaded", { revision, formerRevision });
}

/** Replaces the data of a standby, also by that of an unrelated cluster. Resolves to its new revision. Rejects with RaftKvError. */
export async function reload(parts: FollowParts): Promise<number> {
  using standby = new StandbyClient(parts);
  using source = await connectSource(parts.source, parts.clock);
  const state = await requireStandby(standby);
  if (state.isOpen) throw refusal("the cluster at --address has taken over, and is no standby any more");
  if (state.notes?.isTakingOver && state.notes.sealedMs > 0)
    throw refusal("a takeover has begun: finish it, or use --abort");
  const claim = await Claim.take(parts, standby, state);
  await load(parts, source, claim, "asked").finally(() => claim.release());
  return claim.state.revision;
}
