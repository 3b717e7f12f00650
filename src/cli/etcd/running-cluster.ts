/** Asks a running cluster for the id of a member, of which etcd's flags give only the URLs. */
import { RaftKvError } from "../../base/errors.ts";
import type { ServerId } from "../../engine/raft/entry.ts";
import type { Dialer } from "../../net/dialer.ts";
import { askStatus } from "../../net/probe.ts";
import type { ServerStatus, WireMember } from "../../net/wire/wire.ts";
import type { Creation } from "../../server/start/creation.ts";

/** Enough for an election, if a majority of the cluster is running. */
const SEARCH_MS = 10_000;
const ANSWER_TIMEOUT_MS = 1000;
const RETRY_MS = 50;

export const HOW_TO_REPLACE =
  'start it with --rejoin, or use "etcdctl member remove", "etcdctl member add" and --initial-cluster-state existing';

export interface LocatedMember {
  readonly id: ServerId;
  readonly creation: Creation | null;
}

export interface Search {
  /** The addresses of this member, "host:port". */
  readonly own: readonly string[];
  /** Those of the other members. */
  readonly contacts: readonly string[];
  readonly stop: AbortSignal;
  readonly dialer: Dialer;
}

/** Finds the member that a client has added. Rejects with RaftKvError "failedPrecondition". */
export async function findAddedMember(search: Search): Promise<LocatedMember> {
  const missing = `it was not added, or has lost its files: ${HOW_TO_REPLACE}`;
  const { id } = await find(search, ({ unstarted }) => unstarted, missing);
  return { id, creation: { kind: "join", contacts: search.contacts } };
}

/** Finds the member that has lost its disk. Rejects with RaftKvError "failedPrecondition". */
export async function findLostMember(search: Search): Promise<LocatedMember> {
  const missing = 'the cluster has no member with this peer URL: see "etcdctl member list"';
  const { id, status } = await find(search, ({ members }) => members, missing);
  const voters = status.members.filter(({ voter }) => voter);
  return { id, creation: { kind: "rejoin", clusterId: status.clusterId, members: voters } };
}

async function find(
  { own, contacts, stop, dialer }: Search,
  candidatesOf: (status: ServerStatus) => readonly WireMember[],
  whyMissing: string,
): Promise<{ readonly id: ServerId; readonly status: ServerStatus }> {
  const giveUpAtMs = performance.now() + SEARCH_MS;
  for (;;) {
    const answers = await Promise.all(
      contacts.map((contact) => askStatus(dialer, contact, ANSWER_TIMEOUT_MS)),
    );
    const [status] = answers
      .flatMap((answer) => (answer instanceof RaftKvError ? [] : [answer]))
      .toSorted((a, b) => b.lastApplied - a.lastApplied);
    const found = status && candidatesOf(status).find(({ address }) => own.includes(address));
    if (status !== undefined && found !== undefined) return { id: found.id, status };
    if (stop.aborted || performance.now() > giveUpAtMs || status?.role === "leader") {
      const why = status === undefined ? "no other member responds" : whyMissing;
      throw new RaftKvError("failedPrecondition", `the member at ${own.join(", ")} cannot join: ${why}`);
    }
    await Bun.sleep(RETRY_MS);
  }
}
