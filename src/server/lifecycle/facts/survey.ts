/** Gathers the facts from which a member with --auto-join decides how to start (lifecycle/model/decide.ts). Changes nothing. */
import { checkPeer } from "../../../api/peer/peer-check.ts";
import type { Authenticator } from "../../../auth/identity.ts";
import { expectedError, nullIfExpected, RaftKvError } from "../../../base/errors.ts";
import type { Clock } from "../../../engine/node/clock.ts";
import { MAX_MEMBERS, memberOf, type Configuration } from "../../../engine/raft/configuration.ts";
import { isStranger } from "../../../net/meant-cluster.ts";
import { statusesAt } from "../../../net/probe.ts";
import type { ServerStatus } from "../../../net/wire/wire.ts";
import { confirmLeader } from "../steps/joining.ts";
import type { Mark } from "./own-files.ts";
import type { AutoJoin, PeerName, Platform, PlatformView } from "../model/platform.ts";

const ANSWER_TIMEOUT_MS = 2000;
/** A member with files starts and stops without its platform, so it waits only so long for it. */
const PLATFORM_MS = 3000;
/** Without a wanted size, so many names of a pattern are asked. */
const USUAL_SIZE = 5;

export interface SeenCluster {
  readonly clusterId: string;
  /** The clusters that it has replaced. Asked only if the own files are of another cluster. */
  readonly formerClusters: readonly string[];
  /** The address of a member that reports to lead; null: none does. */
  readonly leader: string | null;
  /** As the leader lists them, or else the member that has applied most. */
  readonly members: Configuration;
  /** Whether a majority has confirmed that the member of the own files is removed. */
  readonly hasRemovedOwn: boolean;
}

export interface JoinFacts {
  readonly address: string;
  readonly ordinal: number | null;
  readonly own: Mark | null;
  readonly hasPlatform: boolean;
  /** null: there is no platform, or it does not answer. */
  readonly view: PlatformView | null;
  /** Without a platform, whether this is one of the first members. */
  readonly isFounder: boolean;
  readonly clusters: readonly SeenCluster[];
  /** The names of the other wanted members that do not answer as empty. */
  readonly notEmpty: readonly string[];
}

export interface Observation extends JoinFacts {
  /** The members that the platform wants, or else the founders. */
  readonly wanted: readonly PeerName[];
  readonly statuses: readonly ServerStatus[];
  /** Why the platform or the list of founders has given no answer; "" if it has. */
  readonly failure: string;
}

export interface Observer {
  readonly autoJoin: AutoJoin;
  readonly authenticator: Authenticator;
  readonly clock: Clock;
}

/** `contacts` are further addresses at which members may run. */
export async function observe(
  observer: Observer,
  own: Mark | null,
  contacts: readonly string[] = [],
): Promise<Observation> {
  const { self, peers, platform } = observer.autoJoin;
  const { view, wanted, failure } = await askWanted(observer);
  const guessed = view === null ? firstPeers(observer.autoJoin, USUAL_SIZE) : [];
  const addresses = [...[...wanted, ...guessed].map(({ address }) => address), ...contacts];
  const { statuses, clusters } = await askPeers(observer, own, addresses);
  const isEmpty = ({ address }: PeerName): boolean =>
    statuses.some(({ role, waitingAt }) => role === "waiting" && waitingAt === address);
  return {
    address: self.address,
    ordinal: peers.ordinalOf(self.address),
    own,
    hasPlatform: platform !== null,
    view,
    isFounder: platform === null && wanted.some(({ address }) => address === self.address),
    clusters,
    notEmpty: wanted
      .filter((peer) => peer.address !== self.address && !isEmpty(peer))
      .map(({ name }) => name),
    wanted,
    statuses,
    failure,
  };
}

async function askWanted({
  autoJoin,
  clock,
}: Observer): Promise<Pick<Observation, "view" | "wanted" | "failure">> {
  const { platform, peers } = autoJoin;
  try {
    if (platform === null) return { view: null, wanted: await peers.founders(), failure: "" };
    const view = await readInTime(platform, clock);
    return { view, wanted: firstPeers(autoJoin, view.wantedSize), failure: "" };
  } catch (error) {
    return { view: null, wanted: [], failure: expectedError(error).message };
  }
}

/** Rejects with RaftKvError "unavailable". */
export function readInTime(platform: Platform, clock: Clock): Promise<PlatformView> {
  const late = Promise.withResolvers<never>();
  const timer = clock.setTimer(PLATFORM_MS, () =>
    late.reject(new RaftKvError("unavailable", `no answer within ${PLATFORM_MS} ms`)),
  );
  return Promise.race([platform.read(), late.promise]).finally(() => timer.cancel());
}

export function firstPeers({ peers }: AutoJoin, count: number): readonly PeerName[] {
  return Array.from({ length: Math.min(count, MAX_MEMBERS) }, (_, ordinal) => peers.at(ordinal) ?? []).flat();
}

/** Asks the servers at `addresses`, and then the other members that they list. */
export async function askPeers(
  observer: Observer,
  own: Pick<Mark, "clusterId" | "id"> | null,
  addresses: readonly string[],
): Promise<Pick<Observation, "statuses" | "clusters">> {
  const asked = new Set([observer.autoJoin.self.address]);
  const ask = async (all: readonly string[]): Promise<readonly ServerStatus[]> => {
    const fresh = [...new Set(all).difference(asked)];
    for (const address of fresh) asked.add(address);
    const answers = await statusesAt(observer.authenticator.dialer, fresh, ANSWER_TIMEOUT_MS);
    // A stale name may lead to a member of an unrelated cluster (N2).
    return answers.filter((status) => !isStranger(status, [...asked]));
  };
  const first = await ask(addresses);
  const statuses = [
    ...first,
    ...(await ask(first.flatMap(({ members }) => members.map((each) => each.address)))),
  ];
  const running = statuses.filter(({ clusterId }) => clusterId !== "");
  const clusters = await Promise.all(
    Array.from(
      Map.groupBy(running, ({ clusterId }) => clusterId),
      ([clusterId, answers]) => describeCluster(observer, own, clusterId, answers),
    ),
  );
  return { statuses, clusters };
}

async function describeCluster(
  { authenticator }: Observer,
  own: Pick<Mark, "clusterId" | "id"> | null,
  clusterId: string,
  statuses: readonly ServerStatus[],
): Promise<SeenCluster> {
  const [leading] = statuses.filter(({ role }) => role === "leader").toSorted((a, b) => b.term - a.term);
  const { members } = leading ?? statuses.reduce((a, b) => (b.lastApplied > a.lastApplied ? b : a));
  const leader = leading === undefined ? null : memberOf(members, leading.id);
  const seen = {
    clusterId,
    members,
    leader: leader?.address ?? null,
    formerClusters: [],
    hasRemovedOwn: false,
  };
  if (own === null) return seen;
  if (own.clusterId !== clusterId) {
    const addresses = statuses.flatMap(({ id }) => memberOf(members, id)?.address ?? []);
    const checks = await Promise.all(
      addresses.map((at) => checkPeer(authenticator, at).catch(nullIfExpected)),
    );
    return { ...seen, formerClusters: checks.flatMap((check) => check?.formerClusters ?? []) };
  }
  if (leader === null || memberOf(members, own.id) !== null) return seen;
  // A deposed leader may not know that the member was added, and a removal can be undone until it is committed.
  const confirmed = await confirmLeader(authenticator, clusterId, leader.id, leader.address);
  const hasRemovedOwn = typeof confirmed !== "string" && memberOf(confirmed.status.members, own.id) === null;
  return { ...seen, hasRemovedOwn };
}
