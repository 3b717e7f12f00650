/** Finds out what is left of a cluster without a leader: it asks every wanted member, and every member that an answer lists. */
import { remoteSource } from "../../../api/peer/member-files.ts";
import { nullIfExpected, RaftKvError } from "../../../base/errors.ts";
import { waitsForOf } from "../../../client/server-clients.ts";
import { memberOf, type Configuration } from "../../../engine/raft/configuration.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { SnapshotPosition } from "../../../engine/raft/snapshot-position.ts";
import { readLogEnd } from "../../../engine/storage/rebuild/log-end.ts";
import { askStatus } from "../../../net/probe.ts";
import type { AutoJoin, PeerName, PlatformView } from "../../lifecycle/model/platform.ts";
import { firstPeers, type Observer } from "../../lifecycle/facts/survey.ts";

const ANSWER_TIMEOUT_MS = 2000;

/** A member with data of the cluster. */
export interface Holder {
  readonly kind: "holder";
  /** null: its files are damaged or retired, or it abstains. */
  readonly votesAs: MemberId | null;
  readonly hasLeader: boolean;
  readonly term: number;
  readonly last: SnapshotPosition;
  readonly members: Configuration;
}

/** "empty" includes files that cannot run in the cluster. "silent" includes an answer of another server, to which a stale name has led. */
export type Presence = Holder | { readonly kind: "empty" | "silent" };

export type Counted = Presence & {
  readonly name: string;
  readonly address: string;
  readonly ordinal: number | null;
};

export type Census = readonly Counted[];

/** `own` is the caller. Rejects with RaftKvError if the founders cannot be looked up. */
export async function takeCensus(
  observer: Observer,
  view: PlatformView | null,
  clusterId: string,
  own: Presence,
): Promise<Census> {
  const { self, peers } = observer.autoJoin;
  const wanted = view === null ? await peers.founders() : firstPeers(observer.autoJoin, view.wantedSize);
  const found = new Map<string, Presence>([[self.address, own]]);
  for (;;) {
    const listed = [...found.values()].flatMap((each) => (each.kind === "holder" ? each.members : []));
    const unasked = new Set([...wanted, ...listed].map(({ address }) => address)).difference(found);
    if (unasked.size === 0) break;
    await Promise.all(
      Array.from(unasked, async (address) => found.set(address, await ask(observer, clusterId, address))),
    );
  }
  return Array.from(found, ([address, presence]) => {
    const ordinal = peers.ordinalOf(address);
    return { ...presence, address, ordinal, name: censusName(observer.autoJoin, wanted, address) };
  }).toSorted((a, b) => (a.name < b.name ? -1 : 1));
}

/** All members must agree on a name, also while its member is silent. So one that no list has is named by its address. */
export function censusName({ peers }: AutoJoin, wanted: readonly PeerName[], address: string): string {
  const ordinal = peers.ordinalOf(address);
  const peer = ordinal === null ? wanted.find((each) => each.address === address) : peers.at(ordinal);
  return peer?.name ?? address.replaceAll(":", "_");
}

async function ask(
  { authenticator, autoJoin }: Observer,
  clusterId: string,
  address: string,
): Promise<Presence> {
  const status = await askStatus(authenticator.dialer, address, ANSWER_TIMEOUT_MS);
  if (status instanceof RaftKvError) {
    if (waitsForOf(status) === null) return { kind: "silent" };
    using files = remoteSource(authenticator.asServer, address, clusterId, ANSWER_TIMEOUT_MS);
    const last = await readLogEnd(files.source).catch(nullIfExpected);
    if (last === null) return { kind: "silent" };
    return { kind: "holder", votesAs: null, hasLeader: false, term: last.term, last, members: [] };
  }
  const { id, role, waitingAt, members } = status;
  const bootstraps = autoJoin.platform === null && role === "waiting" && waitingAt === undefined;
  if (waitingAt === address || bootstraps) return { kind: "empty" };
  if (status.clusterId !== clusterId || (memberOf(members, id)?.address ?? address) !== address)
    return { kind: "silent" };
  return presenceOf(
    { ...status, leaderId: status.leaderId ?? null, lastLogTerm: status.lastLogTerm ?? status.term },
    members,
  );
}

interface Running {
  readonly id: MemberId;
  readonly leaderId: MemberId | null;
  readonly abstains: boolean;
  readonly term: number;
  readonly lastLogIndex: number;
  readonly lastLogTerm: number;
}

export function presenceOf(status: Running, members: Configuration): Presence {
  const { id, leaderId, abstains, term } = status;
  // It has joined just before the loss, and cannot be forced.
  if (leaderId === null && abstains && (status.lastLogIndex === 0 || memberOf(members, id) === null))
    return { kind: "empty" };
  const last = { index: status.lastLogIndex, term: status.lastLogTerm };
  return { kind: "holder", votesAs: abstains ? null : id, hasLeader: leaderId !== null, term, last, members };
}
