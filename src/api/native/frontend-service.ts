import { describeError, RaftKvError } from "../../base/errors.ts";
import { elasticTimeout } from "../../net/grpc/client/round-trips.ts";
import { callTimeLimitFromNow, type Deadline } from "../../base/deadline.ts";
import { findMemberById } from "../../engine/raft/configuration.ts";
import type { Member, MemberId } from "../../engine/raft/entry.ts";
import type { CallContext, Handlers } from "../rpc-server.ts";
import { encodeWtf8 } from "../../base/text.ts";
import type { CallerRights, ClusterStatus, MemberStatus, WireReply } from "../../net/wire/wire.ts";
import type { CurrentCluster } from "../../routing/calls/current-cluster.ts";
import {
  failedStartOrStopReply,
  OK_REPLY,
  type ReplyFromFrontend,
} from "../../routing/calls/frontend-reply.ts";
import type { MembershipProxy } from "../../routing/calls/membership.ts";
import { withNamesAndEtcdIds } from "../../health/member-names.ts";
import { type JournalHandlers, toStatusReplyEvents } from "../journal/journal-service.ts";
import type { CertificateExpiryMonitor } from "../../net/certificate-watch.ts";
import { authorFields, type Author } from "../journal/audit.ts";
import { cachedIdentityOf } from "../../auth/identity.ts";
import { formatWriteAuthor } from "../../engine/kv/history/author.ts";
import { createExpiringClientCertsHandler } from "./expiring-clients.ts";

/** WhoAmI asks all members at once and uses the first answer. This is the timeout of those calls. */
const WHO_AM_I_TIMEOUT_MS = 2000;
/** The timeout for starting a server if the caller sets no deadline. It includes the time that a new server needs to catch up. */
const SERVER_START_TIMEOUT_MS = 30_000;

/** Starts and stops the server processes of this machine. Every method may reject with RaftKvError. */
export interface ServerProcessManager {
  startRaft(servers: number): Promise<void>;
  eraseCluster(servers: number): Promise<void>;
  /** Resolves to the directory that the files of the previous cluster were moved to; null if there were none. */
  replaceWithNewCluster(servers: number): Promise<string | null>;
  /** Resolves to whether a process was started; false if the server was running. */
  startServer(id: MemberId, deadline: Deadline, author: Author): Promise<boolean>;
  stopServer(id: MemberId, kill: boolean, author: Author): Promise<void>;
  /** Returns whether this manager can start and stop the member's process. */
  supervises(member: Member): boolean;
  /** Resolves to the directory that the old files were moved to; null if there were none. */
  replaceServer(id: MemberId, deadline: Deadline, author: Author): Promise<string | null>;
  /** Stops a server that was removed from the cluster, if it runs here. */
  stopRemovedServer(id: MemberId): Promise<void>;
}

/** Returns a manager that refuses to start or stop any server. Members and routing-only frontends use it. */
export function createProcessManagerThatRefuses(who: "frontend" | "member"): ServerProcessManager {
  const refuse = (what: string) => (): Promise<never> =>
    Promise.reject(new RaftKvError("failedPrecondition", `this ${who} ${what}`));
  const refuseToStart = refuse(
    'starts no servers: start them on their own machines. "raftkv check" prints the flags for one that has lost its files',
  );
  return {
    startRaft: refuseToStart,
    eraseCluster: refuseToStart,
    replaceWithNewCluster: refuseToStart,
    startServer: refuseToStart,
    stopServer: refuse("stops no servers"),
    supervises: () => false,
    replaceServer: refuseToStart,
    stopRemovedServer: async () => {},
  };
}

export type KeyHandlers = Pick<Handlers<"FrontEnd">, "Get" | "Put" | "PutMany" | "Delete">;

export interface FrontEndServiceOptions {
  readonly currentCluster: CurrentCluster;
  readonly handleCompareMembersRpc: Handlers<"FrontEnd">["CompareMembers"];
  readonly handleTimelineRpc: JournalHandlers["Timeline"];
  readonly membership: MembershipProxy;
  readonly serverManager: ServerProcessManager;
  readonly version: string;
  /**
   * The frontend's certificate monitor. Members serve the FrontEnd service too, but omit this option, because they
   * report their certificates in their own status.
   */
  readonly certificates?: Pick<CertificateExpiryMonitor, "statusFields">;
  /**
   * Rejects with GrpcError unless the caller may start and stop servers on this machine. Those operations can erase a
   * cluster.
   */
  readonly authorizeServerControl: (call: CallContext) => Promise<void>;
  /** Resolves to the caller's permissions, based on the users and roles that are saved on this machine. */
  readonly rightsFromLocallySavedUsers: (call: CallContext) => Promise<CallerRights>;
}

/**
 * Returns the handlers of the FrontEnd service of raft.proto, except those for keys. They report failures in the reply message instead of the
 * gRPC status.
 */
export function frontEndService(
  options: FrontEndServiceOptions,
): Omit<Handlers<"FrontEnd">, keyof KeyHandlers> {
  const { membership, serverManager } = options;
  const start = async (
    call: CallContext,
    run: () => Promise<Partial<WireReply> | void>,
  ): Promise<ReplyFromFrontend> => {
    return runAndConvertErrorToReply(async () => {
      await options.authorizeServerControl(call);
      return run();
    });
  };
  return {
    StartRaft: ({ arg }, call) => start(call, () => serverManager.startRaft(arg)),
    EraseCluster: ({ arg }, call) => start(call, () => serverManager.eraseCluster(arg)),
    NewCluster: ({ arg }, call) =>
      start(call, async () => ({
        value: encodeWtf8((await serverManager.replaceWithNewCluster(arg)) ?? ""),
      })),
    StartServer: ({ arg }, call) => start(call, () => startServer(options, arg, call)),
    StopServer: ({ id, kill }, call) =>
      start(call, () => serverManager.stopServer(id, kill, authorOf(options.currentCluster, call))),
    ReplaceServer: ({ arg }, call) =>
      start(call, async () => {
        const { deadline } = callTimeLimitFromNow(call.remainingMs, SERVER_START_TIMEOUT_MS);
        return {
          value: encodeWtf8(
            (await serverManager.replaceServer(arg, deadline, authorOf(options.currentCluster, call))) ?? "",
          ),
        };
      }),
    Status: (_, call) => clusterStatus(options, call),
    CompareMembers: options.handleCompareMembersRpc,
    ExpiringClients: createExpiringClientCertsHandler(options.currentCluster, null),
    WhoAmI: (_, call) => whoAmI(options, call),
    AddMember: (args, call) =>
      membership.add(
        args,
        call.remainingMs,
        options.currentCluster.authenticator.forwardingCredentialsOf(call),
      ),
    PromoteMember: ({ arg }, call) =>
      membership.promote(
        arg,
        call.remainingMs,
        options.currentCluster.authenticator.forwardingCredentialsOf(call),
      ),
    RemoveMember: ({ arg }, call) => removeMember(options, arg, call),
    TransferLeadership: ({ to }, call) =>
      membership.transferLeadership(
        to ?? null,
        call.remainingMs,
        options.currentCluster.authenticator.forwardingCredentialsOf(call),
      ),
  };
}

/** Returns the caller of a call that `authorizeServerControl` has accepted. */
function authorOf({ authenticator }: CurrentCluster, call: CallContext): Author {
  const identity = cachedIdentityOf(call);
  const user = identity.kind === "user" ? identity.name : "";
  return authorFields(formatWriteAuthor(authenticator.clientAddressOf(call), user));
}

async function runAndConvertErrorToReply(
  run: () => Promise<Partial<WireReply> | void>,
): Promise<ReplyFromFrontend> {
  try {
    return { ...OK_REPLY, ...(await run()) };
  } catch (error) {
    if (error instanceof RaftKvError) return failedStartOrStopReply(error);
    throw error;
  }
}

/** Starts the server, and makes it a voter if it is not one already. */
async function startServer(
  { currentCluster, membership, serverManager }: FrontEndServiceOptions,
  id: MemberId,
  call: CallContext,
): Promise<void> {
  const { deadline } = callTimeLimitFromNow(call.remainingMs, SERVER_START_TIMEOUT_MS);
  const member = (): Member | null => findMemberById(currentCluster.connection?.cluster.members ?? [], id);
  const isNew = await serverManager.startServer(id, deadline, authorOf(currentCluster, call));
  if (member()?.voter === true) return;
  try {
    await membership.addOrPromoteToVoter(
      id,
      deadline,
      currentCluster.authenticator.forwardingCredentialsOf(call),
    );
  } catch (error) {
    // If the leader refused to add the new server, stop its process, which would otherwise wait forever. After any
    // other error, keep it running, because the membership change may still commit.
    const isRefused = error instanceof RaftKvError && error.code === "failedPrecondition";
    if (isRefused && isNew && member() === null) await serverManager.stopRemovedServer(id);
    throw error;
  }
}

/** Removes the server from the cluster, and stops it if it runs here. */
async function removeMember(
  { currentCluster, membership, serverManager }: FrontEndServiceOptions,
  id: MemberId,
  call: CallContext,
): Promise<ReplyFromFrontend> {
  const reply = await membership.remove(
    id,
    call.remainingMs,
    currentCluster.authenticator.forwardingCredentialsOf(call),
  );
  if (reply.code !== "OK") return reply;
  return runAndConvertErrorToReply(async () => {
    await serverManager.stopRemovedServer(id).catch((error: unknown) => {
      if (!(error instanceof RaftKvError)) throw error;
      // Use "internal", because the original error code could suggest that the removal did not happen.
      const what = `server ${id} was removed, but its process was not stopped: ${describeError(error)}`;
      throw new RaftKvError("internal", what, { cause: error });
    });
  });
}

async function clusterStatus(
  { currentCluster, serverManager, version, handleTimelineRpc, certificates }: FrontEndServiceOptions,
  call: CallContext,
): Promise<Partial<ClusterStatus>> {
  const { connection } = currentCluster;
  if (connection === null) return { version, ...currentCluster.noClusterError };
  // If the events cannot be fetched, return the status without them.
  const events = handleTimelineRpc({ sinceMs: 0, clusterId: "" }, call).then(
    (reply) => reply.events,
    () => [],
  );
  const members: MemberStatus[] = [];
  for (const member of await connection.pollMemberStatuses())
    members.push({ ...member, name: "", etcdId: "", supervised: serverManager.supervises(member) });
  return {
    ...certificates?.statusFields,
    clusterId: connection.cluster.clusterId,
    members: withNamesAndEtcdIds(members),
    version,
    events: toStatusReplyEvents(await events, connection.unreachableSinceMsByMember),
  };
}

/**
 * Asks all members for the caller's permissions, because a frontend that only routes calls does not know the users. If
 * no member answers, falls back to any users that servers on this machine have saved.
 */
function whoAmI(
  { currentCluster, rightsFromLocallySavedUsers }: FrontEndServiceOptions,
  call: CallContext,
): Promise<CallerRights> {
  const { connection } = currentCluster;
  const clients = connection?.cluster.members.flatMap(({ id }) => connection.clientForMember(id) ?? []) ?? [];
  const answers = clients.map((client) => {
    return new Promise<CallerRights>((resolve, reject) => {
      const done = (answer: CallerRights | RaftKvError): void =>
        answer instanceof RaftKvError ? reject(answer) : resolve(answer);
      client.send(
        "WhoAmI",
        {},
        elasticTimeout(WHO_AM_I_TIMEOUT_MS),
        done,
        currentCluster.authenticator.forwardingCredentialsOf(call)(client.address),
      );
    });
  });
  return Promise.any(answers).catch(() => rightsFromLocallySavedUsers(call));
}
