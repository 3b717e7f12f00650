/** Gives a standby a snapshot of its source, unless that could destroy the better copy. */
import { RaftKvError } from "../base/errors.ts";
import { countKeys, latestRevision } from "./calls.ts";
import type { Claim } from "./claim.ts";
import { isKin } from "./kinship.ts";
import type { Link } from "./link.ts";
import type { FollowParts } from "./parts.ts";
import { SourceSnapshot } from "./snapshot.ts";
import { usersMarkOf } from "./users.ts";

const REASONS = {
  first: "the standby was empty",
  asked: "the operator asked for it",
  compacted: "the source compacted revisions that the standby had not got",
  parted: "the source has another history than before, as after a restore",
} as const;

export type LoadReason = keyof typeof REASONS;

export function keptData(why: string): RaftKvError {
  const choices =
    'Use that with "raftkv follow takeover --source-is-lost", or replace it with "raftkv follow run --reload"';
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
  const isGuarded = reason !== "asked" && (formerRevision > 1 || (await countKeys(claim.standby, 0)) > 0);
  const [currentMs, sourceRevision] = [claim.timeMs, await latestRevision(source)];
  if (isGuarded && sourceRevision === 1) throw keptData("the source has come back empty");
  if (isGuarded && claim.notes.differentRevision > 0) throw keptData("a comparison has found a difference");
  const usersMark = await usersMarkOf(source);
  await using snapshot = await SourceSnapshot.download(source, parts);
  if (isGuarded && !(await isKin(snapshot, source, claim, clock)))
    throw keptData(
      "the source has too little in common with the standby: it has lost its data, or is another cluster",
    );
  log[reason === "first" ? "info" : "warn"](`loading a new snapshot: ${loadReason}`, {
    bytes: snapshot.bolt.file.size,
  });
  await claim.save({ isLoading: true, loadReason, fault: "" });
  const users = await snapshot.users(parts);
  const staged = await claim.stage(snapshot.items());
  const { revision, compactedRevision } = snapshot;
  const unproven = { equalMs: 0, equalRevision: 0, differentRevision: 0, compareByMs: 0 };
  const origin = {
    source: parts.source.addresses,
    sourceClusterId: source.clusterId,
    sourceRevision: revision,
  };
  await claim.step(
    { action: "load", ...staged, users, revision, compactedRevision },
    { ...unproven, ...origin, usersMark, currentMs, isLoading: false, hasParted: false, sealedMs: 0 },
  );
  log.info("the snapshot is loaded", { revision, formerRevision });
}
