/** Relays calls of the Backup service to members, which check the original caller's permissions. */
import { deadlineIn } from "../../base/deadline.ts";
import { elasticTimeout } from "../../net/grpc/client/round-trips.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import type { MemberId } from "../../engine/raft/entry.ts";
import type { ServiceRpcs, BackupTarget, ReportArchivedArgs } from "../../net/wire/wire.ts";
import { Download } from "../../net/grpc/client/download.ts";
import { services } from "../../net/wire/definition.ts";
import { relayWindowBytes } from "../../net/snapshot-window.ts";
import type { MemberRpcClient } from "../../routing/calls/server-clients.ts";
import { callMemberOnBehalfOfClient } from "../call-as-client.ts";
import { SNAPSHOT_CHUNK_BYTES } from "../calls/slots.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";

/** The timeout for relaying a call that has no deadline. */
const DEFAULT_RELAY_TIMEOUT_MS = 60_000;
/** The timeout for relaying a progress report. A member that misses one report gets the next. */
const BACKUP_REPORT_RELAY_TIMEOUT_MS = 400;

/** A member that sends nothing for this long gets a PING, and has the same time again to answer. */
const PING_AFTER_SILENCE_MS = 3000;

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
    StreamSnapshot: (args, call, signal) => relayTransfer(current, "StreamSnapshot", args, call, signal),
    StreamBase: (args, call, signal) => relayTransfer(current, "StreamBase", args, call, signal),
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
  const client = await findMember(current, named, timeoutMs);
  const timeout = elasticTimeout(timeoutMs, Math.max(timeoutMs, 0.8 * (call.remainingMs ?? Infinity)));
  return callMemberOnBehalfOfClient({ authenticator, call, timeout }, client, ["Backup", method], args);
}

/**
 * Yields the encoded responses of a member. The transfer has a connection of its own, so that other calls do not queue
 * behind it. The client decides how long to wait.
 */
async function* relayTransfer(
  current: CurrentCluster,
  method: "StreamSnapshot" | "StreamBase",
  args: Pick<BackupTarget, "to">,
  call: CallContext,
  signal: AbortSignal,
): AsyncGenerator<object> {
  const { address, dialer, roundTripMs } = await findMember(
    current,
    args.to,
    call.remainingMs ?? DEFAULT_RELAY_TIMEOUT_MS,
  );
  if (signal.aborted) return;
  const windowBytes = relayWindowBytes(roundTripMs);
  call.memory.keepInsideGate(SNAPSHOT_CHUNK_BYTES + windowBytes);
  using cleanup = new DisposableStack();
  const client = dialer.newClient(address, {
    maxMessageBytes: Infinity,
    keepaliveIntervalMs: PING_AFTER_SILENCE_MS,
    streamWindowBytes: windowBytes,
  });
  cleanup.defer(() => client.close());
  const { path, frameRequest } = services.Backup[method];
  const metadata = current.authenticator.forwardingCredentialsOf(call)(address);
  const options = { metadata, windowBytes, toCallerError: (status: Error): Error => status };
  const download = cleanup.use(new Download(client, path, frameRequest(args), options));
  signal.addEventListener("abort", () => download[Symbol.dispose]());
  for (let message; (message = await download.next(Infinity)) !== null;) yield message;
}

/** Resolves to the client for the named member, or else for the leader. Rejects with RaftKvError. */
async function findMember(
  current: CurrentCluster,
  named: MemberId | undefined,
  timeoutMs: number,
): Promise<MemberRpcClient> {
  const connection = current.connection ?? (await current.requireConnection(timeoutMs));
  const to = named ?? (await connection.waitForLeader(deadlineIn(timeoutMs)))?.id;
  if (to === undefined) throw new RaftKvError("unavailable", "the cluster has no leader");
  const client = connection.clientForMember(to);
  if (client === null) throw new RaftKvError("unavailable", `server ${to} is no member`);
  return client;
}
