/** Finds the id of a member, of which etcd's flags give only the URLs: in its files, or at a running cluster. */
import { RaftKvError } from "../../../base/errors.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { statusesAt } from "../../../net/probe.ts";
import type { ServerStatus, WireMember } from "../../../net/wire/wire.ts";
import { pause, type Clock } from "../../../engine/node/clock.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { hasDamagedState } from "../../../engine/storage/rebuild/damage.ts";
import { listServers, serverFiles } from "../../../engine/storage/server-files.ts";
import { readIdentities } from "../../../engine/storage/state-file.ts";
import { isStranger, latestOfEach } from "../../../net/meant-cluster.ts";
import type { Creation } from "../../options.ts";
import { askSituation, noFilesAdvice } from "../next-step.ts";

/** Enough for an election, if a majority of the cluster is running. */
const SEARCH_MS = 10_000;
const ANSWER_TIMEOUT_MS = 1000;
const RETRY_MS = 50;

export interface LocatedMember {
  readonly id: MemberId;
  readonly creation: Creation | null;
}

export interface Search {
  readonly clock: Clock;
  /** The addresses of this member, "host:port". */
  readonly own: readonly string[];
  /** Those of the other members. */
  readonly contacts: readonly string[];
  readonly stop: AbortSignal;
  readonly dialer: Dialer;
}

/** Finds the member that a client has added. Rejects with RaftKvError "failedPrecondition". */
export async function findAddedMember(search: Search): Promise<LocatedMember> {
  const missing =
    'it was not added: "raftkv member add" or "etcdctl member add" adds it, and prints its flags';
  const { id, status } = await find(search, ({ unstarted }) => unstarted, missing);
  return { id, creation: { kind: "join", contacts: search.contacts, clusterId: status.clusterId } };
}

/** Finds the member that has lost its disk. Rejects with RaftKvError "failedPrecondition". */
export async function findLostMember(search: Search): Promise<LocatedMember> {
  const missing = 'the cluster has no member with this peer URL: see "etcdctl member list"';
  const { id, status } = await find(search, ({ members }) => members, missing);
  const voters = status.members.filter(({ voter }) => voter);
  return { id, creation: { kind: "rejoin", clusterId: status.clusterId, members: voters } };
}

async function find(
  { own, contacts, stop, dialer, clock }: Search,
  candidatesOf: (status: ServerStatus) => readonly WireMember[],
  whyMissing: string,
): Promise<{ readonly id: MemberId; readonly status: ServerStatus }> {
  const giveUpAtMs = clock.nowMs() + SEARCH_MS;
  for (;;) {
    const clusters = latestOfEach(await statusesAt(dialer, contacts, ANSWER_TIMEOUT_MS));
    for (const status of clusters) {
      const found = candidatesOf(status).find(({ address }) => own.includes(address));
      if (found !== undefined) return { id: found.id, status };
    }
    const meant = clusters.filter((status) => !isStranger(status, contacts));
    const isFinal = meant.length > 0 && meant.every(({ role }) => role === "leader");
    if (stop.aborted || clock.nowMs() > giveUpAtMs || isFinal) {
      const listed = clusters.flatMap(({ members }) => members).find(({ address }) => own.includes(address));
      const lost =
        listed &&
        `it has run before, but has no files. ${noFilesAdvice(await askSituation(dialer, contacts, listed.id), listed.id)}`;
      const why = clusters.length === 0 ? "no other member responds" : (lost ?? whyMissing);
      throw new RaftKvError("failedPrecondition", `the member at ${own.join(", ")} cannot join: ${why}`);
    }
    await pause(clock, RETRY_MS);
  }
}

/** Returns the id of the server whose files are in the directory; null if there are none. */
export async function serverIn(fs: FileSystem, directory: string): Promise<MemberId | null> {
  const [id, ...otherIds] = await listServers(fs, directory);
  if (id !== undefined && otherIds.length === 0 && (await hasDamagedState(fs, serverFiles(directory, id))))
    return id;
  const [identity, ...others] = await readIdentities(fs, directory);
  if (others.length > 0 || identity?.members.some(({ address }) => address === "")) {
    const how = 'start it with "raftkv", or use --restore with an empty --data-dir';
    throw new RaftKvError(
      "failedPrecondition",
      `${directory} has a cluster whose addresses are in config.ini: ${how}`,
    );
  }
  return identity?.serverId ?? null;
}
