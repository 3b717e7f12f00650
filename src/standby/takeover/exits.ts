/** The other ends of a takeover: the source takes writes again, or the standby opens without it. */
import { pause } from "../../engine/node/clock.ts";
import { PLACEHOLDER_TTL_SECONDS } from "../../engine/kv/log-rules.ts";
import { Claim, notesOf } from "../claim.ts";
import { STATUS_CALL } from "../calls.ts";
import type { FollowParts } from "../parts.ts";
import { connectSource } from "../source.ts";
import type { StandbyClient } from "../standby-client.ts";
import { alarmsOf, fenceOf, setFence } from "./fence.ts";
import { ALREADY_OPEN, refusal, requireItsSource, requireNoCopy, requireStandby, type Plan } from "./plan.ts";
import { answering, rejecting } from "./source-members.ts";
import { timeText } from "../../backup/archive/coverage-text.ts";
import { expectedError, RaftKvError } from "../../base/errors.ts";

const CLAIM_ATTEMPTS = 10;

/** More revisions than a source makes in a day. */
const BUMP = 1_000_000_000;
/** Within this time, an agent that reaches the source says so. */
const REPORT_MS = 1500;

/** Resolves to what was achieved. Rejects with RaftKvError. */
export async function abortTakeover(parts: FollowParts, standby: StandbyClient): Promise<string> {
  const state = await requireStandby(standby).catch((error: unknown) => {
    const { code, message } = expectedError(error);
    throw new RaftKvError(
      code,
      `${message}. If the standby is gone, and has not taken over, use "raftkv follow fence SOURCE --abort"`,
    );
  });
  if (state.isOpen)
    throw refusal("the standby has taken over, and may have writes that the source lacks: the fence stays");
  using source = await connectSource(parts.source, parts.clock);
  requireItsSource(source, state);
  await requireNoCopy(parts, source, state);
  const fence = fenceOf(standby.clusterId);
  const alarms = await alarmsOf(source);
  const isFull = (await source.call(STATUS_CALL, {})).errors.some((text) => text.includes("NOSPACE"));
  if (notesOf(state).isTakingOver || alarms.includes(fence)) {
    // No takeover can open the standby after this, unless it fences the source again.
    using claim = await Claim.take(parts, standby, await requireStandby(standby), { sealedMs: 0 });
    await setFence(source, fence, false);
    await claim.release({ isTakingOver: false, members: [] });
  }
  if (alarms.some((id) => id !== fence))
    throw refusal(
      "the source is not fenced for this standby any more, but another alarm CORRUPT still refuses its writes",
    );
  if (alarms.length === 0) return "The source is not fenced.";
  return isFull
    ? "The fence is lifted, but the source has the alarm NOSPACE, and refuses new data."
    : "The fence is lifted: the source takes writes again.";
}

/** Rejects with RaftKvError if the source shows any life. */
export async function planWithLostSource(parts: FollowParts, standby: StandbyClient): Promise<Plan> {
  const before = await requireStandby(standby);
  if (before.isOpen) return ALREADY_OPEN;
  if (before.loads === 0)
    throw refusal("the standby has no data: it has not finished loading its first snapshot");
  const { source, advertised } = notesOf(before);
  const isForeign = (address: string): boolean => !parts.standby.addresses.includes(address);
  const addresses = [...new Set([...parts.source.addresses, ...source, ...advertised])].filter(isForeign);
  const ownId = (await standby.call(STATUS_CALL, {})).header?.cluster_id.toString(16) ?? "";
  const requireSilence = async (): Promise<void> => {
    const found = await Promise.all([
      answering(parts, addresses, ownId),
      rejecting(parts, advertised.filter(isForeign)),
    ]);
    const alive = [...new Set(found.flat())];
    if (alive.length > 0)
      throw refusal(
        `the source is not lost: it answers at ${alive.join(", ")}. Take over without --source-is-lost, or stop it first`,
      );
  };
  await Promise.all([requireSilence(), pause(parts.clock, REPORT_MS)]);
  const state = await requireStandby(standby);
  const { currentMs, sourceRevision, formerRevision, differentRevision, equalMs } = notesOf(state);
  const reached = refusal('the source is not lost: "raftkv follow run" still reaches it');
  if (currentMs > before.timeMs) throw reached;
  const ports = await Promise.all(addresses.map(parts.probePort));
  const doubtful = addresses.filter((_, at) => ports[at] !== "refused");
  const revision = Math.max(state.revision, sourceRevision, formerRevision) + BUMP;
  const lines = [
    `The standby has revision ${state.revision}, with every write up to ${timeText(currentMs)}. Later writes may be missing.`,
    sourceRevision > state.revision &&
      `The revisions ${state.revision + 1} to ${sourceRevision} are known to be missing.`,
    `The last changes of leases and users may be missing, too. A lease whose TTL is not known gets ${PLACEHOLDER_TTL_SECONDS} s.`,
    differentRevision > 0 && `The standby differed from the source at revision ${differentRevision}.`,
    equalMs === 0 && "The standby was never proven equal to the source.",
    doubtful.length > 0 && `The source may still run at ${doubtful.join(", ")}.`,
    "The source must never serve clients again: both clusters would take writes, and a lock could have two holders.",
    `The revision is bumped to ${revision}, and the history is compacted, so that watchers read their keys again.`,
  ];
  const run = async (): Promise<string> => {
    await requireSilence();
    using claim = await claimBesideAgent(parts, standby);
    if (claim.notes.currentMs > before.timeMs || claim.state.loads !== state.loads) throw reached;
    await claim.step({ action: "open", revision }, { isTakingOver: false, isSourceLost: true, fault: "" });
    return `The standby has taken over at revision ${revision}. Never start the source again.`;
  };
  return { lines: lines.filter((line) => line !== false), run };
}

/** An agent without its source takes a new claim for each attempt to connect, which can come between this read and this claim. */
async function claimBesideAgent(parts: FollowParts, standby: StandbyClient): Promise<Claim> {
  for (let attempts = 1; ; attempts++) {
    const former = await requireStandby(standby);
    try {
      return await Claim.take(parts, standby, former);
    } catch (error) {
      if (attempts === CLAIM_ATTEMPTS || (await requireStandby(standby)).agent === former.agent) throw error;
    }
  }
}
