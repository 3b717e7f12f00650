/**
 * Builds the operator's advice for a member that cannot serve. The right advice depends on the rest of the cluster, so
 * the other members are first asked for their status.
 */
import { resolve } from "node:path";
import { isCorruptionError, joinSentences, nullIfRaftKvError, RaftKvError } from "../../base/errors.ts";
import {
  discardFilesAdvice,
  lostQuorumAdvice,
  adviceOnReplacingMemberFiles,
  salvageAdvice,
  type AdviceContext,
} from "../../health/advice.ts";
import {
  quotedCommand,
  offlineBackupCommand,
  type SuggestedConnectionFlags,
} from "../../health/command-text.ts";
import { keepStatusesOfIntendedCluster } from "../../net/target-cluster.ts";
import { withNamesAndEtcdIds } from "../../health/member-names.ts";
import type { Configuration } from "../../engine/raft/configuration.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import { CorruptStateError, DivergedHistoryError } from "../../engine/storage/recovery/corrupt-mark.ts";
import { LeftOutOfForcedClusterError, NoDataFilesError } from "../../engine/storage/refusal.ts";
import { listServerIdsOnDisk, serverPaths } from "../../engine/storage/server-files.ts";
import { readIdentities } from "../../engine/storage/state-file.ts";
import type { Dialer } from "../../net/dialer.ts";
import type { MemberComponents } from "../options.ts";
import { PeerAddressFile } from "../peer-hint.ts";
import { NeedsRestartError } from "../../base/process/needs-restart.ts";
import { formatAddress } from "../../base/config/peers.ts";
import { type SurveyDependencies, surveyPeers } from "./facts/survey.ts";

const STATUS_TIMEOUT_MS = 1000;
const NO_PEERS_ADVICE =
  'No other member answers. If one runs, "raftkv check" with its address prints the next command. If none has its files, restore a backup';

/**
 * Resolves to the status of the running cluster that lists member `id`, as reported by its other members; null if none
 * answers.
 */
export async function surveyRunningCluster(
  surveyor: SurveyDependencies,
  contacts: readonly string[],
  id: MemberId,
): Promise<AdviceContext | null> {
  const query = { extraAddressesToAsk: contacts, clusterId: "", ownId: null, timeoutMs: STATUS_TIMEOUT_MS };
  const answers = await surveyPeers(surveyor, { ...query, detailLevel: "status" });
  const created = answers.flatMap(({ status }) => (status?.clusterId ? status : []));
  const [latest] = (keepStatusesOfIntendedCluster(created, contacts) ?? created)
    .filter((status) => status.id !== id && status.members.some((member) => member.id === id))
    .toSorted((a, b) => b.lastApplied - a.lastApplied);
  if (latest === undefined) return null;
  const statuses = created.filter((status) => status.id !== id && status.clusterId === latest.clusterId);
  const members = latest.members.map(({ id: each, address, voter }) => {
    const server = statuses.find((status) => status.id === each) ?? null;
    return {
      id: each,
      address,
      voter,
      server,
      reachable: server !== null,
      supervised: false,
      name: "",
      etcdId: "",
    };
  });
  const running = members.filter(({ reachable }) => reachable).map(({ address }) => address);
  return {
    members: withNamesAndEtcdIds(members),
    connectionFlags: connectionFlagsFor(running.join(), surveyor.authenticator.dialer),
  };
}

/** Returns the connection flags for a suggested command, which runs on this machine and so can use the member's certificate. */
function connectionFlagsFor(address: string, { tls }: Dialer): SuggestedConnectionFlags {
  const { ca: cacert, cert, key } = tls?.credentials.files ?? {};
  const files = Object.entries({ cacert, cert, key }).flatMap(([name, path]) =>
    path ? [`--${name}`, resolve(path)] : [],
  );
  return ["--address", address, ...files];
}

/** Returns advice on what the operator should do about member `id`, which has no files. */
export function noFilesAdvice(situation: AdviceContext | null, id: MemberId): string {
  const member = situation?.members.find((each) => each.id === id);
  if (situation === null || member === undefined) return NO_PEERS_ADVICE;
  const replacement = adviceOnReplacingMemberFiles(situation, member);
  return replacement === null
    ? `It cannot get the data now, because no majority runs without it. ${lostQuorumAdvice(situation)}`
    : `Check the data directory and its mount. If its files are lost, ${replacement}`;
}

/**
 * Resolves to what the operator should do about an error that keeps the member from serving, or null. `known` lists
 * further members to ask for their status.
 */
export function findNextStep(
  server: MemberComponents,
  error: RaftKvError,
  known: Configuration = [],
): Promise<string | null> {
  return operatorAdviceFor(server, error, known).catch(nullIfRaftKvError);
}

/** Returns the error with which the member exits: like `error`, but its advice ends with `step`. */
export function withNextStep(error: RaftKvError, step: string | null): RaftKvError {
  if (step === null) return error;
  const advice = error.advice === null ? step : joinSentences(error.advice, step);
  return new RaftKvError(error.code, error.problem, { advice, cause: error });
}

async function operatorAdviceFor(
  server: MemberComponents,
  error: RaftKvError,
  known: Configuration,
): Promise<string | null> {
  const { id, intent, stateDirectory, stop } = server.options;
  if (stop.aborted || error instanceof NeedsRestartError) return null;
  if (error instanceof NoDataFilesError) {
    const situation = await gatherAdviceContext(server, known);
    return situation === null && mayBeFirstStart(server)
      ? firstStartAdvice(id)
      : noFilesAdvice(situation, id);
  }
  if (error instanceof LeftOutOfForcedClusterError)
    return `${await adviceToBackUpOwnData(server)} Then add it again with an empty directory: see "A lost majority" in the manual`;
  if (error instanceof DivergedHistoryError && intent.kind === "automatic" && intent.platform === null)
    return "Start it again: it then prints an order that keeps its data";
  if (error instanceof CorruptStateError || error instanceof DivergedHistoryError) {
    const situation = await gatherAdviceContext(server, known);
    const discard = situation === null ? NO_PEERS_ADVICE : discardFilesAdvice(situation, id);
    return error instanceof DivergedHistoryError
      ? `${await adviceToBackUpOwnData(server)} ${discard}`
      : discard;
  }
  const { stateFile } = serverPaths(stateDirectory, id);
  if (!isCorruptionError(error) || !server.system.createFileSystem().exists(stateFile)) return null;
  return salvageAdvice(stateFile);
}

/**
 * Returns whether this could be a new server whose operator forgot --bootstrap or --join. A directory with a
 * cluster.json is not new, because a frontend has already used it.
 */
function mayBeFirstStart({ options: { intent, stateDirectory }, system }: MemberComponents): boolean {
  return (
    intent.kind === "manual" &&
    intent.howToCreateFiles === null &&
    intent.forceNewCluster === null &&
    !system.createFileSystem().exists(`${stateDirectory}/cluster.json`)
  );
}

function firstStartAdvice(id: MemberId): string {
  return (
    `For a new cluster, add "--bootstrap --peers ${id}", and list any further servers in --peers. To enlarge a running cluster, add --join ADDRESS. ` +
    'If this server has run before, add neither: check the working directory and --state-dir, and run "raftkv check" with the address of another member'
  );
}

/**
 * Returns the commands that back up this member's data. If several members share the directory, the commands first move
 * this member's files out, because `snapshot save` might otherwise pick another member's.
 */
async function adviceToBackUpOwnData({
  options: { id, stateDirectory },
  system,
}: MemberComponents): Promise<string> {
  if ((await listServerIdsOnDisk(system.createFileSystem(), stateDirectory)).length === 1)
    return `First run ${offlineBackupCommand(stateDirectory)}.`;
  const { stateFile, directory } = serverPaths(stateDirectory, id);
  const aside = `${directory}.other-history`;
  return `First run ${quotedCommand("mkdir", aside)}, ${quotedCommand("mv", stateFile, directory, aside)} and ${offlineBackupCommand(aside)}.`;
}

async function gatherAdviceContext(
  server: MemberComponents,
  known: Configuration,
): Promise<AdviceContext | null> {
  const { id, stateDirectory, peerAddressesFromFlags, config } = server.options;
  const fs = server.system.createFileSystem();
  const identities = (await readIdentities(fs, stateDirectory).catch(nullIfRaftKvError)) ?? [];
  const { directory } = serverPaths(stateDirectory, id);
  const { peers: hinted } = await new PeerAddressFile(fs, directory, identities[0]?.clusterId ?? "").read();
  const listed = [...known, ...identities.flatMap(({ members }) => members)]
    .filter((member) => member.id !== id)
    .map((member) => server.addresses.addressToDial(member));
  const situation = await surveyRunningCluster(
    server,
    [...new Set([...peerAddressesFromFlags, ...listed, ...hinted])],
    id,
  );
  if (situation === null || !fs.exists(`${stateDirectory}/cluster.json`)) return situation;
  // cluster.json shows that a frontend supervises these members, so the suggested commands use the frontend's address.
  const frontend = formatAddress({ host: config.baseAddress, port: config.frontEnd.port });
  return {
    members: Array.from(situation.members, (member) => ({ ...member, supervised: true })),
    connectionFlags: connectionFlagsFor(frontend, server.authenticator.dialer),
  };
}
