/** Asks the known peers for their state. If their answers name further members, asks those too. Changes nothing. */
import type { ServerStatus } from "../../../../proto/raft.ts";
import { remoteFileChunkReader } from "../../../api/peer/member-files.ts";
import { askIfPeerAuthWouldSucceed } from "../../../api/peer/peer-check.ts";
import type { Authenticator } from "../../../auth/identity.ts";
import { pause } from "../../../base/clock.ts";
import { RaftKvError, raftKvErrorOrRethrow, nullIfRaftKvError } from "../../../base/errors.ts";
import type { MemberAddressBook } from "../../../net/member-addresses.ts";
import { isReadingCopyNotice, startupWaitReason } from "../../../routing/calls/server-clients.ts";
import { type Configuration, findMemberById } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { LogPosition } from "../../../engine/raft/snapshot-position.ts";
import {
  LAST_LOG_POSITION_PSEUDO_FILE,
  type FileChunkReader,
  STATE_FILE_NAME_FOR_CHUNK_READER,
  readNewestStateFile,
} from "../../../engine/storage/rebuild/file-source.ts";
import { readLogEnd } from "../../../engine/storage/rebuild/log-end.ts";
import { rankCriteriaFromStatus } from "../../../engine/storage/recovery/survivor-ranking.ts";
import type { StateFileContent } from "../../../engine/storage/state-file.ts";
import { firstRecordOf } from "../../../engine/storage/text-record.ts";
import { STATUS, StatusFromServer } from "../../../net/grpc/status.ts";
import { hasNoMemberAt } from "../../../net/target-cluster.ts";
import { askStatus } from "../../../net/probe.ts";
import {
  type ReplicaState,
  type PeerState,
  type SurveyedPeer,
  replicaStateFromLogEnd,
} from "../model/facts.ts";

/**
 * A call that fails within this time counts as refused rather than timed out, because the connect timeout of one second
 * cannot have expired yet.
 */
const REFUSED_VS_TIMED_OUT_CUTOFF_MS = 900;
const UNKNOWN_PEER_POLL_MS = 200;
const UNKNOWN_PEER_STATE: PeerState = { kind: "starting", hasFiles: true };

/**
 * Two virtual files that peers can request with the ReadFile RPC:
 * - REPLICA_STATE_FILE has the `ReplicaState` of a member that is waiting to start.
 * - FORCED_START_ANNOUNCEMENT_FILE has the `ForcedStartAnnouncement` of a member that is forcing a new cluster.
 */
export const REPLICA_STATE_FILE = "waiting-holder";
export const FORCED_START_ANNOUNCEMENT_FILE = "force-intent";

export interface ForcedStartAnnouncement {
  readonly id: MemberId;
  readonly last: LogPosition;
  state: NonNullable<ReplicaState["forceState"]>;
}

export interface SurveyDependencies {
  readonly authenticator: Authenticator;
  readonly addresses: MemberAddressBook;
}

export interface SurveyQuery {
  readonly extraAddressesToAsk?: readonly string[];
  /** Known members of the cluster. The survey starts with these members, and with the extra addresses in `extraAddressesToAsk`. */
  readonly members?: Configuration;
  /** The id of the cluster that the surveying member belongs to or wants to join; "" if unknown. */
  readonly clusterId: string;
  /** The caller's member id, which the survey skips. */
  readonly ownId: MemberId | null;
  readonly ownAddress?: string;
  /** Other addresses of the surveying member. If a peer's member list has one of them, the peer is not classed as "stranger". */
  readonly otherOwnAddresses?: readonly string[];
  readonly timeoutMs: number;
  /**
   * What the survey asks of each peer:
   *   "status"     the status only
   *   "logs"       the status, or the end of the peer's log if the peer is not serving
   *   "patiently"  the same as "logs", but with retries until the timeout, for a peer that is paused, busy or starting
   *   "votes"      the status and the state file; only voters are asked
   */
  readonly detailLevel: "status" | "logs" | "patiently" | "votes";
  /** Called with each answer as it arrives. If it returns true, the survey does not wait for the remaining answers. */
  readonly onAnswer?: (answer: SurveyAnswer) => boolean;
}

export type SurveyAnswer = SurveyedPeer & {
  readonly status: ServerStatus | null;
  /**
   * The peer's state file, read only if `SurveyQuery.detailLevel` is "votes". If the peer is starting from a copy of a
   * data directory, `copyEnd` is the last position in the copied log.
   */
  readonly saved?: { readonly state: StateFileContent; readonly copyEnd: LogPosition | null };
};

/** Resolves to one answer for each address, in the order of the addresses. */
export async function surveyPeers(
  surveyor: SurveyDependencies,
  query: SurveyQuery,
): Promise<readonly SurveyAnswer[]> {
  const { extraAddressesToAsk = [], members = [], clusterId, ownId, ownAddress = "", detailLevel } = query;
  const { addresses } = surveyor;
  const known = [
    ownAddress,
    ...extraAddressesToAsk,
    ...(query.otherOwnAddresses ?? []),
    ...members.map((member) => addresses.advertisedAddress(member)),
  ];
  const answers = new Map<string, SurveyAnswer | null>([[ownAddress, null]]);
  const enough = Promise.withResolvers<void>();
  const addressesOf = (listed: Configuration, cluster: string): readonly string[] =>
    listed
      .filter(
        ({ id, voter }) => (voter || detailLevel !== "votes") && (cluster !== clusterId || id !== ownId),
      )
      .map((member) => addresses.addressToDial(member));
  const visit = async (address: string): Promise<void> => {
    if (answers.has(address)) return;
    answers.set(address, null);
    const answer = await surveyPeer(surveyor.authenticator, query, address, known);
    answers.set(address, answer);
    if (query.onAnswer?.(answer) === true) return enough.resolve();
    if (answer.kind !== "holder") return;
    known.push(...answer.members.map((member) => member.address));
    await Promise.all(addressesOf(answer.members, answer.clusterId).map(visit));
  };
  await Promise.race([
    Promise.all([...extraAddressesToAsk, ...addressesOf(members, clusterId)].map(visit)),
    enough.promise,
  ]);
  return [...answers.values()].filter((answer) => answer !== null);
}

/**
 * Finding a peer's state takes several calls. Each can time out, and the peer can reach another stage of its start
 * between two of them. A patient survey therefore begins anew until it has the whole state, or the time is over. A peer
 * that has answered once does not count as silent if it then stalls.
 */
async function surveyPeer(
  authenticator: Authenticator,
  query: SurveyQuery,
  address: string,
  known: readonly string[],
): Promise<SurveyAnswer> {
  const { clock } = authenticator.dialer.network;
  let signOfLife: SurveyAnswer | null = null;
  for (const endMs = clock.nowMs() + query.timeoutMs; ;) {
    const askedMs = clock.nowMs();
    const answer = await askPeerOnce(authenticator, query, address, known);
    const hasTimedOut = answer.kind === "silent" && clock.nowMs() - askedMs >= REFUSED_VS_TIMED_OUT_CUTOFF_MS;
    const isUnknown = answer.kind === "starting" && answer.hasFiles;
    if (query.detailLevel !== "patiently" || !(hasTimedOut || isUnknown)) return answer;
    if (isUnknown) signOfLife = answer;
    if (clock.nowMs() >= endMs) return signOfLife ?? answer;
    if (isUnknown) await pause(clock, UNKNOWN_PEER_POLL_MS);
  }
}

async function askPeerOnce(
  authenticator: Authenticator,
  query: SurveyQuery,
  address: string,
  known: readonly string[],
): Promise<SurveyAnswer> {
  using remote = remoteFileChunkReader(
    authenticator.privilegedDialer,
    address,
    query.clusterId,
    query.timeoutMs,
  );
  // Read the state file, which says whether the peer may vote, before the status, which gives the end of its log. In
  // the opposite order, the peer could catch up between the two reads, and would then appear as a voting member with
  // its old, incomplete log.
  const state = query.detailLevel === "votes" ? await readNewestStateFile(remote.source) : null;
  if (query.detailLevel === "votes" && state === null) return { kind: "silent", address, status: null };
  const reply = await askStatus(authenticator.dialer, address, query.timeoutMs);
  const status = reply instanceof RaftKvError ? null : reply;
  const found =
    reply instanceof RaftKvError
      ? await peerStateFromFiles(remote.source, query, reply)
      : await peerStateFromStatus(authenticator, query, address, reply);
  // The peer may belong to an unrelated cluster in two cases:
  // - The peer has a different cluster id. Stale DNS may have led to it.
  // - The query has `ownAddress`, as it does with --auto-join. This member's files, including the cluster id, may have
  //   been copied from the peer's cluster.
  // In both cases, the peer is a "stranger" unless its member list has one of the addresses in `known`.
  const mustListKnown =
    query.ownAddress !== undefined || (found.kind === "holder" && found.clusterId !== query.clusterId);
  const isUnrelated = found.kind === "holder" && mustListKnown && hasNoMemberAt(found, known);
  const answer: SurveyAnswer = { ...(isUnrelated ? { kind: "stranger" } : found), address, status };
  if (state === null) return answer;
  const copyEnd =
    status === null
      ? await readPeerJsonFile<LogPosition>(remote.source, LAST_LOG_POSITION_PSEUDO_FILE)
      : null;
  return { ...answer, saved: { state, copyEnd } };
}

async function peerStateFromStatus(
  authenticator: Authenticator,
  { clusterId, ownId, detailLevel }: SurveyQuery,
  address: string,
  status: ServerStatus,
): Promise<PeerState> {
  if (status.clusterId === "") {
    if ((status.waitingAt ?? address) !== address) return { kind: "stranger" };
    return { kind: status.role === "stopped" ? "stopped" : "empty" };
  }
  const replica = replicaStateFromStatus(status);
  if (status.clusterId !== clusterId || ownId === null) {
    const peer = await askIfPeerAuthWouldSucceed(authenticator, address).catch(nullIfRaftKvError);
    // Without this answer, a forced cluster would look like an unrelated one.
    if (peer === null && detailLevel === "patiently") return UNKNOWN_PEER_STATE;
    return { ...replica, formerClusters: peer?.formerClusters ?? [] };
  }
  return replica;
}

/**
 * Reads a peer's state through the ReadFile RPC, after a status request to the peer has failed. A peer that has data
 * but is still waiting to start rejects status requests, yet serves ReadFile.
 */
async function peerStateFromFiles(
  files: FileChunkReader,
  { clusterId, detailLevel }: SurveyQuery,
  statusError: RaftKvError,
): Promise<PeerState> {
  if (startupWaitReason(statusError) === null) return { kind: "silent" };
  if (detailLevel === "status" || detailLevel === "votes") return UNKNOWN_PEER_STATE;
  const read = (name: string): Promise<Uint8Array | RaftKvError> =>
    files(name, 0).catch(raftKvErrorOrRethrow);
  const reads = await Promise.all([
    read(REPLICA_STATE_FILE),
    read(FORCED_START_ANNOUNCEMENT_FILE),
    read(STATE_FILE_NAME_FOR_CHUNK_READER),
  ]);
  const [replicaFile, noticeFile, stateFile] = reads;
  const replica = parsePeerJsonFile<ReplicaState>(replicaFile);
  if (replica !== null) return replica;
  const notice = parsePeerJsonFile<ForcedStartAnnouncement>(noticeFile);
  if (notice !== null)
    return { ...replicaStateFromLogEnd(clusterId, notice.last), id: notice.id, forceState: notice.state };
  if (reads.every(isRefusalToSupplyFiles))
    return { kind: "starting", hasFiles: isReadingCopyNotice(statusError) };
  const last = stateFile instanceof RaftKvError ? null : await readLogEnd(files).catch(nullIfRaftKvError);
  return last === null ? UNKNOWN_PEER_STATE : replicaStateFromLogEnd(clusterId, last);
}

/**
 * Returns whether a starting peer has itself said that it supplies no such file. Any other failure leaves open what the
 * peer has: the call may have timed out, or the peer may have begun to serve another cluster.
 */
function isRefusalToSupplyFiles(read: Uint8Array | RaftKvError): boolean {
  const cause = read instanceof RaftKvError ? read.cause : null;
  return cause instanceof StatusFromServer && cause.status === STATUS.unavailable;
}

/** Reads the file `name` from a peer, and parses its first record as JSON. Resolves to null if the file cannot be read. */
export async function readPeerJsonFile<T>(files: FileChunkReader, name: string): Promise<T | null> {
  return parsePeerJsonFile<T>(await files(name, 0).catch(raftKvErrorOrRethrow));
}

function parsePeerJsonFile<T>(read: Uint8Array | RaftKvError): T | null {
  return read instanceof RaftKvError ? null : (JSON.parse(firstRecordOf(read) ?? "null") as T | null);
}

type ReportedStatus = Pick<
  ServerStatus,
  "id" | "clusterId" | "role" | "term" | "lastLogIndex" | "abstains" | "configurationIndex"
> &
  Partial<
    Pick<ServerStatus, "lastLogTerm" | "leaderId" | "damagedValues" | "unstarted" | "vitals" | "processId">
  > &
  Pick<ReplicaState, "commitIndex" | "archives"> & {
    readonly members: Configuration;
  };

export function replicaStateFromStatus(status: ReportedStatus): ReplicaState {
  const { id, clusterId, term, members, configurationIndex, abstains, unstarted = [] } = status;
  const ranked = rankCriteriaFromStatus(status);
  return {
    ...replicaStateFromLogEnd(clusterId, ranked.last),
    ...ranked,
    id,
    leaderId: status.role === "leader" ? id : (status.leaderId ?? null),
    term,
    members,
    configurationIndex,
    unstarted: unstarted.map((member) => member.id),
    refusedOrder: status.vitals?.refusedOrder ?? "",
    processId: status.processId,
    commitIndex: status.commitIndex,
    archives: status.archives,
    isBlank: abstains && (status.lastLogIndex === 0 || findMemberById(members, id) === null),
  };
}
