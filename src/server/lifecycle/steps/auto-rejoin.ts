/**
 * Chooses how a server without files starts, for --auto-rejoin: it rejoins if a running cluster has a member at its address.
 *
 * Only the choice is made here. rejoin.ts and joining.ts check their conditions as always (P9), and a server that finds no cluster
 * cannot create one while another member has data (bootstrap.ts). So a wrong choice ends in a refusal, and the choice is made again.
 * A server whose flags name no running member learns of its cluster from that refusal (claims.ts).
 */
import { RaftKvError } from "../../../base/errors.ts";
import { pause } from "../../../engine/node/clock.ts";
import type { MemberId } from "../../../engine/raft/entry.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { statusesAt } from "../../../net/probe.ts";
import { MIN_VOTERS } from "../../../client/health/advice.ts";
import { startWithPorts, type OpenPorts } from "../../open-ports.ts";
import type { System } from "../../system.ts";
import { ClaimedError } from "../facts/callers.ts";
import { DuplicateError } from "../../membership/own-address.ts";
import { latestOfEach } from "../../../net/meant-cluster.ts";
import type { Creation } from "../../options.ts";

const ANSWER_TIMEOUT_MS = 2000;
const RETRY_MS = 2000;

/** A member that a running cluster has. */
export interface KnownMember {
  readonly id: MemberId;
  readonly creation: Creation;
}

export interface AutoRejoin {
  readonly system: System;
  /** The addresses of this server, "host:port". */
  readonly own: readonly string[];
  /** Those of the other members. */
  readonly contacts: readonly string[];
  readonly dialer: Dialer;
  readonly stop: AbortSignal;
  readonly hasData: () => Promise<boolean>;
  /** The pause between two attempts. Default: 2 s. */
  readonly retryMs?: number;
}

/**
 * Resolves to the result of `start`, which gets null if the server is to start as its other flags say. Repeats it while the cluster
 * knows the server, but cannot take it back yet. Rejects as `start`, and with RaftKvError "unavailable" when `stop` is aborted.
 */
export function startOrRejoin<T>(
  given: AutoRejoin,
  start: (known: KnownMember | null, ports: OpenPorts) => Promise<T>,
): Promise<T> {
  return startWithPorts(given.system, (ports) => keepStarting(given, (known) => start(known, ports)));
}

async function keepStarting<T>(
  given: AutoRejoin,
  start: (known: KnownMember | null) => Promise<T>,
): Promise<T> {
  if (await given.hasData()) return start(null);
  const log = given.system.createLogger("server");
  let search = given;
  let claimed: ClaimedError | null = null;
  for (let known = await findKnown(search); ; known = await findKnown(search)) {
    try {
      if (known !== null)
        log.warn(`this member has no data, and will ${known.creation.kind} its cluster`, { id: known.id });
      if (known !== null || claimed === null) return await start(known);
      log.warn("waiting to rejoin", { reason: `${claimed.message}, but no member responds` });
    } catch (error) {
      if (!isRefusal(error) || (await search.hasData())) throw error;
      if (error instanceof ClaimedError) {
        [claimed, search] = [error, withClaim(given, error)];
        continue;
      }
      // The cluster may have begun to respond only after the choice.
      const member = known ?? (await findKnown(search));
      if (member === null || (known !== null && hasTooFewVoters(known))) throw error;
      if (known !== null) log.warn("waiting to rejoin", { reason: error.message });
    }
    await pause(search.system.clock, search.retryMs ?? RETRY_MS);
    if (search.stop.aborted) throw new RaftKvError("unavailable", "stopped before the member had rejoined");
  }
}

function withClaim(search: AutoRejoin, { claim: { id, members } }: ClaimedError): AutoRejoin {
  const own = members.filter((member) => member.id === id).map(({ address }) => address);
  return {
    ...search,
    own,
    contacts: members.filter((member) => member.id !== id).map(({ address }) => address),
  };
}

async function findKnown({ own, contacts, dialer }: AutoRejoin): Promise<KnownMember | null> {
  const statuses = await statusesAt(dialer, [...own, ...contacts], ANSWER_TIMEOUT_MS);
  const status = latestOfEach(statuses).find(({ members }) =>
    members.some(({ address }) => own.includes(address)),
  );
  const id = status?.members.find(({ address }) => own.includes(address))?.id;
  if (status === undefined || id === undefined) return null;
  // Holding the port proves that the member has ended only if this is the machine that has its address.
  if (statuses.some((other) => other.id === id && other.clusterId === status.clusterId))
    throw new DuplicateError(id, own.join(", "));
  if (status.unstarted.some((member) => member.id === id))
    return { id, creation: { kind: "join", contacts, clusterId: status.clusterId } };
  const members = status.members.filter(({ voter }) => voter);
  return { id, creation: { kind: "rejoin", clusterId: status.clusterId, members } };
}

function isRefusal(error: unknown): error is RaftKvError {
  return error instanceof RaftKvError && error.code === "failedPrecondition";
}

function hasTooFewVoters({ creation }: KnownMember): boolean {
  return creation.kind === "rejoin" && creation.members.length < MIN_VOTERS;
}
