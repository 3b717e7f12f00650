/**
 * A peer port also serves the client API. This guard gives a caller that has not proved to be a member no more there
 * than the client ports would (rule B15).
 */
import type { AuthGuard } from "../../auth/guard.ts";
import { claimsToBeClusterProcess, type CallWithCallerInfo } from "../../auth/identity.ts";
import { GrpcError, STATUS } from "../../net/grpc/status.ts";
import type { ByteStream } from "../../net/grpc/tcp-socket.ts";
import type { ServerTls } from "../../net/grpc/tls/tls-port.ts";
import { methodPathsWhere, RPC } from "../../net/methods.ts";
import { admissionAtClientPorts, type ClientAdmission } from "./client-port-rules.ts";
import type { MemberComponents } from "../options.ts";
import type { ApiComponents } from "../services.ts";

/** The calls of clients, except for status calls. A login counts, because it tells whether a password is right. */
const CLIENT_PATHS = methodPathsWhere(
  ({ requiredPrivilege }, path) =>
    (requiredPrivilege !== "open" && requiredPrivilege !== "raft") || path === RPC.Auth.Authenticate.path,
);

/** The calls between members, except for two without keys that servers make before the cluster lists them. */
const MEMBER_PATHS = methodPathsWhere(
  ({ requiredPrivilege, name }) => requiredPrivilege === "raft" && name !== "ReadIndex" && name !== "Claim",
);

/** The calls of clients that a member also makes to other members, to answer a client about the whole cluster. */
const RELAYED_PATHS: ReadonlySet<string> = new Set(
  [
    RPC.KeyValueStore.AddMember,
    RPC.KeyValueStore.PromoteMember,
    RPC.KeyValueStore.RemoveMember,
    RPC.KeyValueStore.TransferLeadership,
    RPC.KeyValueStore.Get,
    RPC.Maintenance.HashKV,
    RPC.Maintenance.Status,
    RPC.FrontEnd.ExpiringClients,
    RPC.Backup.ForgetArchive,
    RPC.Backup.ReportArchived,
    RPC.Journal.Events,
    RPC.Limits.ListLimits,
    RPC.Load.Top,
  ].map(({ path }) => path),
);

const NOT_A_MEMBER_MESSAGE =
  "this call is only for servers of the cluster, and the caller has neither a member's certificate nor the secret of the cluster";
const WRONG_PORT_MESSAGE =
  "this is a peer port, and the client port would refuse this caller: call the client port, or use a member's certificate or --secret";
const AUTH_REQUIRED_MESSAGE =
  "with --require-auth, clients are refused while authentication is disabled: to enable it, use a member's certificate or --secret";

export function peerPortGuard(
  { options, clientGate }: MemberComponents,
  { authGuard, users, unprovenMembers }: ApiComponents,
  tls: ServerTls | null,
): Pick<AuthGuard, "authorizeUnlessDeferred"> {
  const { authenticator } = authGuard;
  const admissions = new WeakMap<ByteStream, ClientAdmission>();
  const admit = (connection: ByteStream): ClientAdmission => {
    const admission = admissionAtClientPorts(options.clientPorts, connection, tls);
    if (admission === "anonymously") authenticator.ignoreUserCertificate(connection);
    return admission;
  };
  const reasonToRefuse = (call: CallWithCallerInfo, path: string, isAdmitted: boolean): string | null => {
    if (MEMBER_PATHS.has(path)) {
      const isOpenToCaller = isAdmitted && !users.auth.isEnabled && !clientGate.isClosed;
      return isOpenToCaller || authenticator.isFromClusterProcess(call) || unprovenMembers.mayExist()
        ? null
        : NOT_A_MEMBER_MESSAGE;
    }
    const lacksAuth = options.refusesClientsWhileAuthDisabled && !users.auth.isEnabled;
    if ((isAdmitted && !lacksAuth) || !CLIENT_PATHS.has(path)) return null;
    // A frontend has admitted its client at its own port, but does not know of --require-auth.
    if (authenticator.isFromClusterProcess(call))
      return lacksAuth && authenticator.isRelayedForClient(call) ? AUTH_REQUIRED_MESSAGE : null;
    if (RELAYED_PATHS.has(path) && claimsToBeClusterProcess(call) && unprovenMembers.mayExist()) return null;
    return isAdmitted ? AUTH_REQUIRED_MESSAGE : WRONG_PORT_MESSAGE;
  };
  return {
    authorizeUnlessDeferred(call, path) {
      const isAdmitted = admissions.getOrInsertComputed(call.connection, admit) !== "refused";
      authGuard.authorizeUnlessDeferred(call, path);
      const reason = reasonToRefuse(call, path, isAdmitted);
      if (reason !== null)
        throw authGuard.reportRefusal(call, new GrpcError(STATUS.permissionDenied, reason));
    },
  };
}
