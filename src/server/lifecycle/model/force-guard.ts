/** Decides whether the other members of a cluster allow --force-new-cluster (B6). Every member that answers counts. */
import type { Authenticator } from "../../../auth/identity.ts";
import { expectedError, nullIfExpected, RaftKvError } from "../../../base/errors.ts";
import { votersOf, type Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import { hasMajority } from "../../../engine/raft/quorum.ts";
import { endsBefore, type SnapshotPosition } from "../../../engine/raft/snapshot-position.ts";
import { STATE_FILE, type FileSource } from "../../../engine/storage/rebuild/file-source.ts";
import { readLogEnd } from "../../../engine/storage/rebuild/log-end.ts";
import type { FormerCluster } from "../../../engine/storage/recovery/forced-cluster.ts";
import { askStatus, callOnce } from "../../../net/probe.ts";
import type { ServerStatus } from "../../../net/wire/wire.ts";
import type { Addresses } from "../../../client/addresses.ts";
import { pause } from "../../../engine/node/clock.ts";
import { firstRecordOf } from "../../../engine/storage/text-record.ts";
import { waitsForOf } from "../../../client/server-clients.ts";

/** A member that takes longer counts as lost. */
const ANSWER_TIMEOUT_MS = 10_000;
/** An attempt that fails sooner was refused. One at a silent port ends after a second. */
const SILENCE_MS = 900;

const RIVAL_POLL_MS = 200;

/** The name under which ReadFile returns a ForceIntent, as a text record. */
export const FORCE_INTENT = "force-intent";

/** What a member that is being forced tells the others (server/membership/recovery/rival-forces.ts). */
export interface ForceIntent {
  readonly id: MemberId;
  readonly last: SnapshotPosition;
  state: "asking" | "decided" | "refused";
}

/** What another member has told. */
export interface Answer {
  readonly address: string;
  /** null: it has files of the cluster, but does not serve it. */
  readonly status: Pick<ServerStatus, "id" | "role" | "leaderId" | "abstains" | "members"> | null;
  /** The end of its log; null if that is not known. */
  readonly last: SnapshotPosition | null;
  /** Whether it has replaced the cluster by force itself. */
  readonly hasForced: boolean;
  /** Its id, if it is being forced, too, and has not decided yet. */
  readonly rivalId?: MemberId;
}

interface Caller {
  readonly id: MemberId;
  readonly addresses: Addresses;
  readonly authenticator: Authenticator;
}

/** Resolves as `objectionTo`, when no other member that is being forced can still win. Notes the outcome in `intent`. */
export async function decideForce(
  caller: Caller,
  former: FormerCluster,
  intent: ForceIntent,
): Promise<string | null> {
  for (;;) {
    const answers = await askOthers(caller, former);
    const objection = objectionTo(caller.id, former.last, answers);
    if (objection !== null || answers.every(({ rivalId }) => rivalId === undefined)) {
      intent.state = objection === null ? "decided" : "refused";
      return objection;
    }
    await pause(caller.authenticator.dialer.network.clock, RIVAL_POLL_MS);
  }
}

/** Returns why server `id`, whose log ends at `last`, must not force a cluster, and what to do instead; null if it may. */
export function objectionTo(id: MemberId, last: SnapshotPosition, answers: readonly Answer[]): string | null {
  const forced = answers.find(({ hasForced }) => hasForced);
  if (forced !== undefined)
    return `${nameOf(forced)} has already forced a new cluster. Remove the flag, and add this member there with an empty directory`;
  const alive = signOfLife(id, answers);
  if (alive !== null) return `${alive}, so two clusters would accept writes. Remove the flag`;
  const rival = answers.find(({ rivalId, last: end }) => {
    if (rivalId === undefined || end === null) return false;
    return rivalId <= id ? !endsBefore(end, last) : endsBefore(last, end);
  });
  if (rival !== undefined)
    return `${nameOf(rival)} is being forced, too, and its log is at least as complete. Remove the flag, and add this member there with an empty directory`;
  let best: Answer | null = null;
  let end = last;
  for (const answer of answers) {
    if (answer.last === null || !endsBefore(end, answer.last)) continue;
    best = answer;
    end = answer.last;
  }
  if (best !== null) {
    const ends = `it ends with ${entryText(end)}, and this member's with ${entryText(last)}`;
    return `${nameOf(best)} has a more complete log: ${ends}. Remove the flag here. If no leader is elected then, force that member`;
  }
  const unknown = answers.find((answer) => answer.last === null);
  if (unknown === undefined) return null;
  return `${nameOf(unknown)} is running, and its log cannot be read from here. Compare both directories with "raftkv inspect"`;
}

/** Returns what shows that the cluster goes on without server `id`; null if nothing does. */
function signOfLife(id: MemberId, answers: readonly Answer[]): string | null {
  const leader = answers.find(({ status }) => status?.role === "leader");
  if (leader !== undefined) return `${nameOf(leader)} leads the cluster`;
  const follower = answers.find(({ status }) => (status?.leaderId ?? id) !== id);
  if (follower !== undefined) return `${nameOf(follower)} follows server ${follower.status?.leaderId}`;
  const voting = answers.flatMap(({ status }) => (status === null || status.abstains ? [] : [status]));
  const ids = new Set(voting.map((status) => status.id));
  const canElect = voting.some(({ members }) => members.length > 0 && hasMajority(votersOf(members), ids));
  return canElect ? `a majority of the voters is running (servers ${[...ids].join(", ")})` : null;
}

function nameOf({ address, status }: Answer): string {
  return `${status === null ? "the member" : `server ${status.id}`} at ${address}`;
}

function entryText({ index, term }: SnapshotPosition): string {
  return `entry ${index} of term ${term}`;
}

/** Asks the other members, and those that only they list: the survivor may have missed a change of the members. */
async function askOthers(caller: Caller, former: FormerCluster): Promise<readonly Answer[]> {
  const asked = new Set<string>();
  const askAll = async (members: Configuration): Promise<readonly Answer[]> => {
    const listed = members.filter(({ id }) => id !== caller.id).map((each) => caller.addresses.reached(each));
    const addresses = [...new Set(listed).difference(asked)];
    if (addresses.length === 0) return [];
    for (const address of addresses) asked.add(address);
    const outcomes = await Promise.all(addresses.map((address) => askPatiently(caller, former, address)));
    const answers = outcomes.filter((answer) => answer !== null);
    return [...answers, ...(await askAll(answers.flatMap(({ status }) => status?.members ?? [])))];
  };
  return askAll(former.others);
}

/** As `ask`, but repeats it while the address is silent: the member may be paused, or its machine busy. */
async function askPatiently(caller: Caller, former: FormerCluster, address: string): Promise<Answer | null> {
  const { clock } = caller.authenticator.dialer.network;
  const endMs = clock.nowMs() + ANSWER_TIMEOUT_MS;
  while (clock.nowMs() < endMs) {
    const askedMs = clock.nowMs();
    const answer = await ask(caller, former, address);
    if (answer !== null || clock.nowMs() - askedMs < SILENCE_MS) return answer;
  }
  return null;
}

/** Resolves to null unless a server with data of the cluster answers. */
async function ask(
  { id, authenticator }: Caller,
  former: FormerCluster,
  address: string,
): Promise<Answer | null> {
  const { clusterId } = former;
  const { dialer, asServer } = authenticator;
  const files: FileSource = async (name, offset) =>
    (await callOnce(asServer, address, "ReadFile", { clusterId, name, offset }, ANSWER_TIMEOUT_MS)).data;
  const endOfFiles = (): Promise<SnapshotPosition | null> => readLogEnd(files).catch(nullIfExpected);
  const [status, file] = await Promise.all([
    askStatus(dialer, address, ANSWER_TIMEOUT_MS),
    files(STATE_FILE, 0).catch(expectedError),
  ]);
  if (status instanceof RaftKvError || status.role === "waiting") {
    // A member that waits for a rebuild has no status, but supplies its files.
    const hasFiles = !(file instanceof RaftKvError) || file.code === "permissionDenied";
    if (hasFiles) return { address, status: null, last: await endOfFiles(), hasForced: false };
    if (!(status instanceof RaftKvError) || waitsForOf(status) === null) return null;
    const intent = await askIntent(authenticator, address, clusterId);
    // A stale name may lead back to the caller.
    if (intent !== null && intent.id !== id) {
      const answer = { address, status: null, last: intent.last, hasForced: intent.state === "decided" };
      return intent.state === "asking" ? { ...answer, rivalId: intent.id } : answer;
    }
  }
  if (status instanceof RaftKvError || status.clusterId !== clusterId) {
    const peer = await callOnce(asServer, address, "CheckPeer", {}, ANSWER_TIMEOUT_MS).catch(nullIfExpected);
    const hasForced = peer?.formerClusters?.includes(clusterId) === true;
    return hasForced ? { address, status: null, last: null, hasForced } : null;
  }
  // Releases before 0.5 report no term of the last entry, and the earliest supply no files. Then the length decides.
  const term = status.lastLogTerm ?? (await endOfFiles())?.term ?? former.last.term;
  return { address, status, last: { index: status.lastLogIndex, term }, hasForced: false };
}

/** Resolves to null unless a member of the cluster is being forced at `address`. */
export async function askIntent(
  { asServer }: Authenticator,
  address: string,
  clusterId: string,
): Promise<ForceIntent | null> {
  const request = { clusterId, name: FORCE_INTENT };
  const reply = await callOnce(asServer, address, "ReadFile", request, ANSWER_TIMEOUT_MS).catch(
    nullIfExpected,
  );
  return JSON.parse(firstRecordOf(reply?.data ?? null) ?? "null") as ForceIntent | null;
}
