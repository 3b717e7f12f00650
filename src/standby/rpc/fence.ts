/**
 * Fences the source by raising etcd's CORRUPT alarm for a nonexistent member id. The source then refuses every change
 * of keys and leases, even after a restart. It still serves reads, lease renewals, and changes of users and members.
 *
 * A ClusterLink marks its Alarm calls, and a RaftKV source lets only a marked call lift a fence that one has raised (rule
 * Y9). etcd and RaftKV 0.8 ignore the mark.
 */
import { crc32 } from "node:zlib";
import { RaftKvError } from "../../base/errors.ts";
import { hasErrorName } from "../../client/core/classify.ts";
import { typedRpc } from "../../client/commands/typed-rpc.ts";
import { RPCS } from "../../client/core/rpcs.ts";
import { fetchLatestRevision, STATUS_RPC, type UnaryRpcClient } from "./calls.ts";

const ALARM_RPC = typedRpc("etcdserverpb.Maintenance", "Alarm");
/** The ASCII bytes "RAFT". In the upper half of an alarm's member id, they mark the alarm as a fence. */
const FENCE_ID_PREFIX = 0x52414654n;

export const FENCE_INEFFECTIVE_MESSAGE =
  "the fence has no effect, as after a change of the alarm NOSPACE: use --abort, and begin again";

/**
 * A standby fences its source by raising a CORRUPT alarm for a made-up member id, which this function returns. The id
 * differs for each standby, so a second standby can see that the source is already being taken over. `standbyId` is ""
 * if an operator fences etcd without any standby, in order to migrate it in place.
 */
export function fenceAlarmMemberId(standbyId: string): bigint {
  return (FENCE_ID_PREFIX << 32n) | BigInt(crc32(standbyId));
}

export function isMemberIdOfFenceAlarm(memberId: bigint): boolean {
  return memberId >> 32n === FENCE_ID_PREFIX;
}

/**
 * Resolves to the member ids of the CORRUPT alarms, which it parses from the errors in a Status response. Listing the
 * alarms with the Alarm RPC would add an entry to etcd's Raft log each time.
 */
export async function fetchMemberIdsOfCorruptAlarms(source: UnaryRpcClient): Promise<readonly bigint[]> {
  await fetchLatestRevision(source);
  const { errors } = await source.call(STATUS_RPC, {});
  return errors
    .filter((text) => text.includes("CORRUPT"))
    .map((text) => BigInt(/memberID:\s*(\d+)/.exec(text)?.[1] ?? 0));
}

/**
 * Resolves to whether this standby's fence is raised. The fence is a CORRUPT alarm for a made-up member id, which is
 * passed as `fence`. Rejects with RaftKvError if the source has a CORRUPT alarm for any other id.
 */
export async function isFenceAlarmRaised(source: UnaryRpcClient, fence: bigint): Promise<boolean> {
  const alarms = await fetchMemberIdsOfCorruptAlarms(source);
  const other = alarms.find((id) => id !== fence);
  if (other === undefined) return alarms.length > 0;
  const why = isMemberIdOfFenceAlarm(other)
    ? "is fenced for another standby, or for a move in place"
    : "has the alarm CORRUPT, so its data may be wrong";
  throw new RaftKvError("failedPrecondition", `the source ${why}`);
}

export async function setFence(source: UnaryRpcClient, memberID: bigint, isRaised: boolean): Promise<void> {
  await source.call(ALARM_RPC, { action: isRaised ? "ACTIVATE" : "DEACTIVATE", memberID, alarm: "CORRUPT" });
}

/**
 * Resolves to whether the fence is in effect. It tries a harmless write: revoking lease 0, which never exists. Listing
 * the alarms is not enough: up to etcd 3.5, raising or clearing NOSPACE disables the fence but leaves its alarm listed.
 */
export async function probeWhetherWritesAreFenced(source: UnaryRpcClient): Promise<boolean> {
  const answer = await source.call(RPCS.revoke, { ID: 0 }).catch((error: unknown) => error);
  if (hasErrorName(answer, "corrupt")) return true;
  if (hasErrorName(answer, "leaseNotFound")) return false;
  throw answer;
}
