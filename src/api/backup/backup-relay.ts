/** Relays calls of the Backup service to members, which check the original caller's permissions. */
import { deadlineIn } from "../../base/deadline.ts";
import { elasticTimeout } from "../../net/grpc/client/round-trips.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ServiceRpcs, BackupTarget, ReportArchivedArgs } from "../../net/wire/wire.ts";
import { callMemberOnBehalfOfClient } from "../call-as-client.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";

/** The timeout for relaying a call that has no deadline. */
const DEFAULT_RELAY_TIMEOUT_MS = 60_000;
/** The timeout for relaying a progress report. A member that misses one report gets the next. */
const BACKUP_REPORT_RELAY_TIMEOUT_MS = 400;

/** Returns the Backup service of a frontend. It relays the bytes of each call to the member that the request names, or else to the leader. */
export function backupRelayService(current: CurrentCluster): Handlers<"Backup"> {
  const relayed =
    (method: keyof ServiceRpcs["Backup"]) =>
    (args: BackupTarget, call: CallContext): Promise<object> =>
      relay(
        current,
        method,
        args.to,
        call.record.request ?? args,
        call,
        call.remainingMs ?? DEFAULT_RELAY_TIMEOUT_MS,
      );
  return {
    ReadLog: relayed("ReadLog"),
    TakeBase: relayed("TakeBase"),
    ReadBase: relayed("ReadBase"),
    ReadHash: relayed("ReadHash"),
    ReadLineage: relayed("ReadLineage"),
    ForgetArchive: relayed("ForgetArchive"),
    ReportArchived: async (args, call) => {
      if (current.connection === null) await current.requireConnection(call.remainingMs);
      const outcomes = await broadcastArchiveReport(current, args, call, null);
      const refusal = outcomes.find((outcome) => outcome.status === "rejected");
      if (refusal !== undefined && outcomes.every(({ status }) => status === "rejected"))
        throw refusal.reason;
      return {};
    },
  };
}

export function broadcastArchiveReport(
  current: CurrentCluster,
  report: ReportArchivedArgs,
  call: CallContext,
  except: MemberId | null,
): Promise<readonly PromiseSettledResult<object>[]> {
  const members = current.connection?.cluster.members.filter(({ id }) => id !== except) ?? [];
  return Promise.allSettled(
    members.map(({ id }) =>
      relay(current, "ReportArchived", id, { ...report, to: id }, call, BACKUP_REPORT_RELAY_TIMEOUT_MS),
    ),
  );
}

/** Relays one Backup call to a member. Rejects with the member's GrpcError, or with RaftKvError if there is no such member. */
async function relay(
  current: CurrentCluster,
  method: keyof ServiceRpcs["Backup"],
  named: MemberId | undefined,
  args: object,
  call: CallContext,
  timeoutMs: number,
): Promise<object> {
  const { authenticator } = current;
  const connection = current.connection ?? (await current.requireConnection(timeoutMs));
  const to = named ?? (await connection.waitForLeader(deadlineIn(timeoutMs)))?.id;
  if (to === undefined) throw new RaftKvError("unavailable", "the cluster has no leader");
  const client = connection.clientForMember(to);
  if (client === null) throw new RaftKvError("unavailable", `server ${to} is no member`);
  const timeout = elasticTimeout(timeoutMs, Math.max(timeoutMs, 0.8 * (call.remainingMs ?? Infinity)));
  return callMemberOnBehalfOfClient({ authenticator, call, timeout }, client, ["Backup", method], args);
}
