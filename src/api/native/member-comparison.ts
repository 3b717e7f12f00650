/**
 * Implements CompareMembers, which checks that all members have the same data. Callers need not log in, so the reply
 * contains only a verdict per member. A member runs the comparison with its own credentials. A frontend may have no
 * credentials, so it delegates the call to a member.
 */
import { nullIfRaftKvError } from "../../base/errors.ts";
import type { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import {
  dialAndCompareMembers,
  MEMBER_COMPARISON_TIMEOUT_MS,
  type ComparedMember,
} from "../../health/member-calls.ts";
import { pause, type Clock } from "../../base/clock.ts";
import type { Node } from "../../engine/node/node.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { Comparison } from "../../net/wire/wire.ts";

/** About this many round trips pass in the dials, reads and hashes of a comparison under load. */
const ROUND_TRIPS_PER_COMPARISON = 20;

/**
 * Returns a job runner that limits the duty cycle to one third. After each job, the next one must wait twice that job's
 * duration, without the `travelMs` for which it only waited for the network.
 */
export function createDutyCycleLimiter(
  clock: Clock,
  travelMs: () => number = () => 0,
): <T>(job: () => Promise<T>) => Promise<T> {
  let nextMs = -Infinity;
  return async (job) => {
    if (clock.nowMs() < nextMs) await pause(clock, nextMs - clock.nowMs());
    const startMs = clock.nowMs();
    return job().finally(() => (nextMs = clock.nowMs() + 2 * (clock.nowMs() - startMs - travelMs())));
  };
}

/** Concurrent CompareMembers calls share one comparison. `node` is null at a frontend. */
export function createCompareMembersHandler(
  current: CurrentCluster,
  clock: Clock,
  node: Node | null,
): () => Promise<Partial<Comparison>> {
  const throttled = createDutyCycleLimiter(
    clock,
    () => ROUND_TRIPS_PER_COMPARISON * (current.connection?.farthestRoundTripMs ?? 0),
  );
  const compare = async (): Promise<Partial<Comparison>> => {
    // Skip the network in a one-member cluster, whose advertised peer URL may be unreachable.
    if (node?.status().configuration.length === 1 && (await node.awaitLinearizableRead()).kind === "ready")
      return { verdicts: [{ id: node.status().id, state: "equal", why: "" }] };
    const members = await fetchMembersToCompare(current);
    const asked = node === null ? members.find(({ server }) => server !== null) : undefined;
    const answer = asked && (await callCompareMembersRpc(current, asked));
    return (
      answer ?? {
        verdicts: await throttled(() =>
          dialAndCompareMembers(members, current.authenticator.privilegedDialer, clock),
        ),
      }
    );
  };
  let running: Promise<Partial<Comparison>> | null = null;
  return () => (running ??= compare().finally(() => (running = null)));
}

async function fetchMembersToCompare({ connection }: CurrentCluster): Promise<readonly ComparedMember[]> {
  return ((await connection?.pollMemberStatuses()) ?? []).map(({ id, address, server }) => ({
    id,
    server,
    address: connection?.clientForMember(id)?.address ?? address,
  }));
}

function callCompareMembersRpc(
  { authenticator }: CurrentCluster,
  { address }: ComparedMember,
): Promise<Comparison | null> {
  const client = new RpcClient("FrontEnd", address, authenticator.dialer);
  return client
    .call("CompareMembers", {}, MEMBER_COMPARISON_TIMEOUT_MS)
    .catch(nullIfRaftKvError)
    .finally(() => client.close());
}
