import type { X509Certificate } from "node:crypto";
import { requireDefined } from "../base/assert.ts";
import { decodeUtf8OrNull, type ByteString } from "../base/byte-string.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import { TcpSocket } from "../net/grpc/tcp-socket.ts";
import { etcdError } from "../net/wire/etcd-errors.ts";
import {
  cachedIdentityOf,
  isUntrustedClient,
  TOKEN_RENEWAL_HEADER,
  type CallWithCallerInfo,
  type CallerIdentity,
  type Authenticator,
} from "./identity.ts";
import { PRIVILEGE_CLASS_BY_PATH, REQUIRED_PRIVILEGES, type PrivilegeLevel } from "./call-rights.ts";

/** The authentication state that the guard checks callers against. */
export interface UserAuthView {
  /** Whether authentication is enabled. */
  readonly isEnabled: boolean;
  /** Returns whether a user has the role root. */
  isRoot(user: ByteString): boolean;
  /** Returns the name of the user to whom a token was issued. Throws GrpcError if the token is invalid. */
  userForToken(token: string, mayHaveExpired?: boolean, proofOfRenewal?: string | null): ByteString;
}

/** The authentication state of a process that belongs to no cluster yet, or has no users. */
export const AUTH_DISABLED_VIEW: UserAuthView = {
  isEnabled: false,
  isRoot: () => false,
  userForToken: () => "",
};

export interface AuthGuardOptions {
  /** Whether this process accepts only TLS connections from clients. */
  readonly isEncrypted: boolean;
  /** Whether all peers share the cluster secret. Ignored with TLS, where certificates authenticate peers. */
  readonly mustPeersAuthenticate?: boolean;
  readonly authenticator: Authenticator;
  readonly getAuthState: () => UserAuthView;
  /**
   * The methods that `authorizeUnlessDeferred` lets through, because they are authorized later. A frontend leaves the
   * check to the member to which it forwards the call. A member defers the check until it has applied the latest
   * permissions.
   */
  readonly methodsAuthorizedLater?: ReadonlySet<string>;
  /** Called with the client's address and the reason when a call is refused. */
  readonly onRefused?: (client: string, reason: string) => void;
}

/**
 * The superuser, which must exist before authentication is enabled. A client certificate with this common name counts
 * as root.
 */
const ROOT_USER_NAME = "root";

const DENIAL_HINTS: Readonly<Record<PrivilegeLevel, string>> = {
  anybody: "is for anybody",
  user: "needs a user: log in with --user NAME",
  root:
    'needs the user root: log in with --user root, use a certificate of "raftkv cert client root", or run the command where the ' +
    "secret of the cluster is (raft_state/secret)",
  server: "is only for servers of the cluster",
};

/** Checks that a caller may call a method (call-rights.ts), before its handler runs. */
export class AuthGuard {
  readonly authenticator: Authenticator;
  readonly #options: AuthGuardOptions;

  constructor(options: AuthGuardOptions) {
    this.authenticator = options.authenticator;
    this.#options = options;
  }

  /** Calls `authorize` before a method begins, unless the method is in `methodsAuthorizedLater`. */
  authorizeUnlessDeferred(call: CallWithCallerInfo, path: string): void {
    if (this.#options.methodsAuthorizedLater?.has(path) !== true) this.authorize(call, path);
  }

  /** Returns whether the caller may call everything, because neither TLS nor authentication is in use. */
  #mayCallEveryMethod(call: CallWithCallerInfo): boolean {
    // A frontend may be exposed to a network even if this server is not, so calls that the frontend marks as untrusted
    // stay restricted.
    return !this.#options.isEncrypted && !this.#options.getAuthState().isEnabled && !isUntrustedClient(call);
  }

  /**
   * Throws GrpcError if the caller may not call `path`. Returns the caller's identity. If anybody may call `path`, the
   * credentials are not examined, so the caller stays anonymous.
   */
  authorize(call: CallWithCallerInfo, path = call.header(":path") ?? ""): CallerIdentity {
    try {
      return this.#identifyAndAuthorize(call, path);
    } catch (error) {
      throw error instanceof GrpcError ? this.reportRefusal(call, error) : error;
    }
  }

  /** Returns whether the caller may call `path`. Unlike `authorize`, this does not call `onRefused`. */
  mayCallMethod(call: CallWithCallerInfo, path: string): boolean {
    try {
      this.#identifyAndAuthorize(call, path);
      return true;
    } catch (error) {
      if (error instanceof GrpcError) return false;
      throw error;
    }
  }

  /**
   * Returns the caller's identity, or anonymous if its credentials are invalid.
   * - If authentication is disabled, examines the caller's certificate, even where `authorize` would not.
   * - If authentication is enabled, the caller of a method that anybody may call stays anonymous.
   */
  identityOf(call: CallWithCallerInfo): CallerIdentity {
    if (!this.#options.getAuthState().isEnabled) return this.authenticator.identityIgnoringToken(call);
    if (cachedIdentityOf(call).kind === "anonymous") this.mayCallMethod(call, call.header(":path") ?? "");
    return cachedIdentityOf(call);
  }

  /** Calls `onRefused` for a call that was denied, or that was ended because a permission was revoked. Returns `error`. */
  reportRefusal(call: CallWithCallerInfo, error: GrpcError): GrpcError {
    const identity = cachedIdentityOf(call);
    const who = identity.kind === "user" ? ` by the user ${decodeUtf8OrNull(identity.name)}` : "";
    const reason = `${call.header(":path")}${who}: ${error.message}`;
    this.#options.onRefused?.(this.authenticator.clientAddressOf(call), reason);
    return error;
  }

  #identifyAndAuthorize(call: CallWithCallerInfo, path: string): CallerIdentity {
    const { isEncrypted, mustPeersAuthenticate = false } = this.#options;
    const authority = this.#options.getAuthState();
    const { isEnabled } = authority;
    if (this.#mayCallEveryMethod(call)) return cachedIdentityOf(call);
    const { authenticated, otherwise } =
      REQUIRED_PRIVILEGES[
        requireDefined(PRIVILEGE_CLASS_BY_PATH.get(path), `net/methods.ts has no row for ${path}`)
      ];
    const needed = isEnabled ? authenticated : otherwise;
    if (!isEnabled && authenticated !== "anybody" && isUntrustedClient(call)) {
      const what = "clients without a certificate need a user, but authentication is not enabled";
      throw new GrpcError(STATUS.permissionDenied, `${what}: see "raftkv auth enable --help"`);
    }
    if (needed === "anybody" || (needed === "server" && !isEncrypted && !mustPeersAuthenticate)) {
      return cachedIdentityOf(call);
    }
    const identity = this.authenticator.identify(
      call,
      isEnabled
        ? (token) =>
            authority.userForToken(
              token,
              this.authenticator.resumedStreamCountOf(call) > 0,
              call.header(TOKEN_RENEWAL_HEADER),
            )
        : null,
    );
    if (!isAllowed(needed, identity, authority)) throw accessDeniedError(path, needed, identity);
    return identity;
  }
}

/**
 * Returns a guard for a client port. On that port, no certificate grants peer privileges. Peers are recognised by the
 * extended key usage serverAuth, but many client certificates have it too. Only the `exceptions` keep them.
 */
export function withoutPeerPrivileges(
  guard: AuthGuard,
  exceptions: () => readonly X509Certificate[] = () => [],
): Pick<AuthGuard, "authorizeUnlessDeferred"> {
  return {
    authorizeUnlessDeferred(call, path) {
      guard.authenticator.treatAsClient(call.connection, exceptions);
      guard.authorizeUnlessDeferred(call, path);
    },
  };
}

/** Returns a guard that accepts only in-process calls from the JSON gateway. */
export function guardAllowingOnlyJsonGateway(
  guard: Pick<AuthGuard, "authorizeUnlessDeferred">,
): Pick<AuthGuard, "authorizeUnlessDeferred"> {
  return {
    authorizeUnlessDeferred(call, path) {
      if (call.connection instanceof TcpSocket) {
        throw new GrpcError(STATUS.unimplemented, "this port serves no gRPC: see --listen-client-urls");
      }
      guard.authorizeUnlessDeferred(call, path);
    },
  };
}

function isAllowed(needed: PrivilegeLevel, identity: CallerIdentity, authority: UserAuthView): boolean {
  if (identity.kind === "server") return true;
  if (identity.kind === "anonymous" || needed === "server") return false;
  return (
    needed === "user" ||
    (authority.isEnabled ? authority.isRoot(identity.name) : identity.name === ROOT_USER_NAME)
  );
}

function accessDeniedError(path: string, needed: PrivilegeLevel, { kind }: CallerIdentity): GrpcError {
  const [, service = "", method = ""] = path.split("/");
  if (!service.startsWith("raft.")) {
    return kind === "anonymous" ? etcdError("user name is empty") : etcdError("permission denied");
  }
  // If the caller only has to log in, name the cluster instead of the method, because other methods need a login too.
  const subject = needed === "user" ? "the cluster" : method;
  return new GrpcError(STATUS.permissionDenied, `${subject} ${DENIAL_HINTS[needed]}`);
}
