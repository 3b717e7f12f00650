/** Decides how a new connection to the source brings the standby up to date, if it may. */
import { RaftKvError } from "../base/errors.ts";
import type { Revision } from "../engine/kv/key-version.ts";
import { latestRevision, refusal } from "./rpc/calls.ts";
import { alarmsOf, fenceOf } from "./rpc/fence.ts";
import type { Connected } from "./claim.ts";
import { continuationOf } from "./continuation.ts";
import { catchUp, hold, keptData, load } from "./loading.ts";
import { backlogBytes, hasSameLeader, positionOf } from "./rpc/position.ts";
import type { Task } from "./session.ts";
import { snapshotWaitMs } from "./snapshot.ts";
import { requireSource } from "./source.ts";
import { doubtUsers, hasUsers } from "./users.ts";

const PARTED = "the source has another history than before, as after a restore";

/** See Session. */
interface Alignment {
  readonly start: Revision;
  readonly prepare: Task;
}

/** Rejects with RaftKvError. */
export async function align(connected: Connected): Promise<Alignment> {
  const { parts, source, claim } = connected;
  if (claim.state.loads === 0) return bySnapshot(connected, (session) => load(session, "first"));
  const isMember = (address: string): boolean => claim.notes.source.advertised.includes(address);
  // Another cluster beside the members is a mistake in SOURCE. In their place, it may be the restored source.
  const isBeside = !isMember(source.address) && parts.source.addresses.some(isMember);
  await requireSource(parts, source, claim.state, "elsewhere", isBeside ? "source" : "stranger");
  const latest = await latestRevision(source);
  if (latest !== claim.state.revision) await claim.save({}, { kind: "changed" });
  const verdict = await continuationOf(source, claim);
  // A cluster that was restored for a drill must neither hold nor replace the standby.
  if (verdict !== "continued") await requireSource(parts, source, claim.state, "stranger");
  if (verdict === "continued" ? await hasLostUsers(connected) : latest === 1)
    throw hold(claim, "the source has come back empty");
  if (verdict === "parted") throw hold(claim, PARTED);
  if (verdict === "different") {
    claim.note({ comparison: { differentRevision: claim.state.revision, differentMember: source.address } });
    throw hold(claim, `the source at ${source.address} has the same changes, but other keys`);
  }
  claim.saw(latest);
  return verdict === "compacted" ? afterCompaction(connected) : continuing(connected);
}

async function afterCompaction(connected: Connected): Promise<Alignment> {
  const { claim } = connected;
  const { phase } = claim;
  if (phase.name === "held") throw phase.reason ? refusal(phase.reason) : hold(claim, PARTED);
  if (claim.notes.comparison.differentRevision > 0) throw keptData("a comparison has found a difference");
  return bySnapshot(connected, (session) => load(session, "compacted"));
}

async function continuing(connected: Connected): Promise<Alignment> {
  const { parts, source, claim } = connected;
  const { position, revisionBytes } = claim.notes.progress;
  const [own, now] = [claim.state.revision, await positionOf(source)];
  claim.observe({ kind: "continued" });
  // A standby that was held has forgotten its takeover.
  if ((await alarmsOf(source)).includes(fenceOf(claim.standby.clusterId))) claim.observe({ kind: "fencing" });
  claim.note({ source: { addresses: parts.source.addresses } });
  if (claim.phase.name === "following" && !hasSameLeader(position, now)) doubtUsers(connected);
  const bytes = backlogBytes(position, now, now.revision - own, revisionBytes);
  if (bytes > parts.source.budget.allowance.backlogBytes) return bySnapshot(connected, catchUp);
  // The users come first, so that a right that has been revoked shows nothing of the missed revisions.
  return { start: own, prepare: (session) => session.copyUsers("quick") };
}

async function bySnapshot(connected: Connected, prepare: Task): Promise<Alignment> {
  const waitMs = await snapshotWaitMs(connected, "keys");
  if (waitMs <= 0) return { start: await latestRevision(connected.source), prepare };
  const wait = `it needs a snapshot, and spares the source for another ${Math.ceil(waitMs / 1000)} s, unless you run "raftkv follow run --reload"`;
  const { sessionFault } = connected.claim.notes.agent;
  throw new RaftKvError(
    "unavailable",
    sessionFault ? `${wait}. The last attempt has ended with: ${sessionFault}` : wait,
  );
}

/** Without any key, only the users show that a source was wiped. */
async function hasLostUsers({ source, claim }: Connected): Promise<boolean> {
  return claim.state.revision === 1 && (await hasUsers(claim.standby)) && !(await hasUsers(source));
}
