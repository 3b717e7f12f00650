/** The errors that callers get for the refusals of admit.ts. */
import { decodeUtf8OrNull } from "../base/byte-string.ts";
import type { MethodDeclaration } from "../net/declaration.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";
import type { RefusalReason } from "./admit.ts";
import type { CallerIdentity } from "./identity.ts";

const ROOT_HINT =
  'log in with --user root, use a certificate of "raftkv cert client root", or run the command where the ' +
  "secret of the cluster is (raft_state/secret)";

/** What the errors tell about the caller. */
export interface RefusedCaller {
  /** The identity that the caller has proved. */
  readonly proven: CallerIdentity;
  /** Why the caller's credentials are invalid, if they are. */
  readonly credentialError: GrpcError | null;
  /** Why the caller does not count as a member or frontend. */
  readonly whyNoMember: string;
}

export function refusalError(
  reason: RefusalReason,
  { name, isNative, service }: MethodDeclaration,
  caller: RefusedCaller,
): GrpcError {
  const { proven } = caller;
  const etcdDenial = (): GrpcError =>
    etcdError(proven.kind === "anonymous" ? "user name is empty" : "permission denied");
  switch (reason) {
    case "noGrpc":
      return new GrpcError(STATUS.unimplemented, "this port serves no gRPC: see --listen-client-urls");
    case "notMember":
      return denial(`${name} is only for servers of the cluster, and the caller ${caller.whyNoMember}`);
    case "beingCreated":
      return service === "FrontEnd" || service === "KeyValueStore"
        ? new GrpcError(STATUS.unavailable, "the server is being created")
        : etcdError("no leader");
    case "notServing":
      // This error tells clients that the call had no effect, so they try another member.
      return etcdError("no leader");
    case "wrongPort":
      return denial(
        "this is a peer port, and the client port would refuse this caller: call the client port, or use a member's certificate or --secret",
      );
    case "authRequired":
      return denial(
        "with --require-auth, clients are refused while authentication is disabled: to enable it, use a member's certificate or --secret",
      );
    case "authDisabled":
      return denial(
        'clients without a certificate need a user, but authentication is not enabled: see "raftkv auth enable --help"',
      );
    case "invalidCredentials":
      return (
        caller.credentialError ?? denial(`the caller is no process of this cluster: it ${caller.whyNoMember}`)
      );
    case "unknownUser": {
      const user = proven.kind === "user" ? decodeUtf8OrNull(proven.name) : "";
      return isNative
        ? denial(`no role of the user ${user} permits this: the cluster has no such user`)
        : etcdDenial();
    }
    case "needsUser":
      // Name the cluster instead of the method, because other methods need a login too.
      return isNative ? denial("the cluster needs a user: log in with --user NAME") : etcdDenial();
    case "needsRoot":
      return isNative ? denial(`${name} needs the user root: ${ROOT_HINT}`) : etcdDenial();
  }
}

function denial(message: string): GrpcError {
  return new GrpcError(STATUS.permissionDenied, message);
}
