/** Gathers the inputs of admit.ts for each call, and turns its refusals into errors and log lines. */
import { requireDefined } from "../base/assert.ts";
import { decodeUtf8OrNull, type ByteString } from "../base/byte-string.ts";
import type { MethodDeclaration } from "../net/declaration.ts";
import { GrpcError } from "../net/grpc/status.ts";
import { TcpSocket } from "../net/grpc/tcp-socket.ts";
import { METHODS } from "../net/methods.ts";
import {
  admit,
  checkRights,
  type AccessSettings,
  type Admission,
  type Caller,
  type PortKind,
  type RefusalReason,
  type Stage,
} from "./admit.ts";
import {
  cachedIdentityOf,
  TOKEN_RENEWAL_HEADER,
  type Authenticator,
  type CallerIdentity,
  type CallWithCallerInfo,
  type CertificateRules,
} from "./identity.ts";
import { refusalError, type RefusedCaller } from "./refusal-errors.ts";

/** The users that the guard checks callers against. */
export interface UserAuthView {
  /** Whether authentication is enabled. */
  readonly isEnabled: boolean;
  hasUser(user: ByteString): boolean;
  /** Returns whether a user has the role root. */
  isRoot(user: ByteString): boolean;
  /** Returns the name of the user to whom a token was issued. Throws GrpcError if the token is invalid. */
  userForToken(token: string, mayHaveExpired?: boolean, proofOfRenewal?: string | null): ByteString;
}

/** The users of a process that belongs to no cluster yet, or has none. */
export const AUTH_DISABLED_VIEW: UserAuthView = {
  isEnabled: false,
  hasUser: () => false,
  isRoot: () => false,
  userForToken: () => "",
};

export interface AuthGuardOptions {
  readonly settings: AccessSettings;
  /** Its properties are read for each call, and so are those of `users`. */
  readonly stage: Stage;
  readonly users: UserAuthView;
  readonly authenticator: Authenticator;
  /** Called with the client's address and the reason when a call is refused for the caller's credentials. */
  readonly onRefused?: (client: string, reason: string) => void;
  /** Called when a caller is refused that may be a member which this process does not know yet. */
  readonly onUnknownMember?: () => void;
}

/** The access control of one port. `hasWaited` says whether the call may no longer be held for the member's start. */
export interface PortGuard {
  /** Throws GrpcError if the call is refused. */
  admit(call: CallWithCallerInfo, path: string, hasWaited: boolean): "serve" | "hold";
  /** Returns whether `admit` would hold the call. */
  holds(call: CallWithCallerInfo, path: string, hasWaited: boolean): boolean;
}

/** While authentication is disabled, a client certificate with this common name counts as root. */
const ROOT_USER_NAME = "root";

/** These refusals say nothing about the caller, and are not logged. */
const REFUSALS_FOR_ANY_CALLER: ReadonlySet<RefusalReason> = new Set(["noGrpc", "beingCreated", "notServing"]);

export class AuthGuard {
  readonly authenticator: Authenticator;
  readonly #options: AuthGuardOptions;

  constructor(options: AuthGuardOptions) {
    this.authenticator = options.authenticator;
    this.#options = options;
  }

  forPort(port: PortKind, certificates: CertificateRules): PortGuard {
    const { settings, stage } = this.#options;
    const callerOf = (call: CallWithCallerInfo, hasWaited: boolean): CallerOfCall => {
      this.authenticator.applyCertificateRules(call.connection, certificates);
      return new CallerOfCall(this.#options, call, hasWaited);
    };
    return {
      admit: (call, path, hasWaited) => {
        const caller = callerOf(call, hasWaited);
        const method = declarationOf(path);
        return this.#enforce(admit(settings, port, stage, caller, method), call, caller, method);
      },
      holds: (call, path, hasWaited) =>
        admit(settings, port, stage, callerOf(call, hasWaited), declarationOf(path)).kind === "hold",
    };
  }

  /**
   * Checks the rights of a call that its port has admitted. Throws GrpcError if the caller may not call `path`. Returns
   * the caller's identity. If anybody may call `path`, the credentials are not examined, so the caller stays anonymous.
   */
  authorize(call: CallWithCallerInfo, path = call.header(":path") ?? ""): CallerIdentity {
    const { settings, stage } = this.#options;
    const caller = new CallerOfCall(this.#options, call, true);
    const method = declarationOf(path);
    this.#enforce(checkRights(settings, stage, caller, method), call, caller, method);
    return cachedIdentityOf(call);
  }

  /** Returns whether the caller may call `path`. Unlike `authorize`, this does not call `onRefused`. */
  mayCallMethod(call: CallWithCallerInfo, path: string): boolean {
    const { settings, stage } = this.#options;
    const caller = new CallerOfCall(this.#options, call, true);
    return checkRights(settings, stage, caller, declarationOf(path)).kind === "serve";
  }

  /**
   * Returns the caller's identity, or anonymous if its credentials are invalid.
   * - If authentication is disabled, examines the caller's certificate, even where `authorize` would not.
   * - If authentication is enabled, the caller of a method that anybody may call stays anonymous.
   */
  identityOf(call: CallWithCallerInfo): CallerIdentity {
    if (!this.#options.users.isEnabled) return this.authenticator.identityIgnoringToken(call);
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

  #enforce(
    admission: Admission,
    call: CallWithCallerInfo,
    caller: CallerOfCall,
    method: MethodDeclaration,
  ): "serve" | "hold" {
    if (admission.kind !== "refuse") return admission.kind;
    const { reason } = admission;
    const error = refusalError(reason, method, caller);
    if (REFUSALS_FOR_ANY_CALLER.has(reason)) throw error;
    if (caller.sender === "unproven") this.#options.onUnknownMember?.();
    throw this.reportRefusal(call, error);
  }
}

/** Examines a call's credentials only as far as `admit` asks, because most calls need none of that work. */
class CallerOfCall implements Caller, RefusedCaller {
  readonly hasWaited: boolean;
  credentialError: GrpcError | null = null;
  readonly #options: AuthGuardOptions;
  readonly #call: CallWithCallerInfo;

  constructor(options: AuthGuardOptions, call: CallWithCallerInfo, hasWaited: boolean) {
    this.#options = options;
    this.#call = call;
    this.hasWaited = hasWaited;
  }

  get identity(): Caller["identity"] {
    // A stream between members is checked for each of its messages. Its proof need not be verified again.
    if (this.proven.kind === "server") return "member";
    const identity = this.#identify();
    if (identity === null) return "invalid";
    if (identity.kind !== "user") return identity.kind === "server" ? "member" : "anonymous";
    const { users } = this.#options;
    if (!users.isEnabled) return identity.name === ROOT_USER_NAME ? "root" : "user";
    if (users.isRoot(identity.name)) return "root";
    return users.hasUser(identity.name) ? "user" : "unknownUser";
  }

  get sender(): Caller["sender"] {
    return this.#options.authenticator.senderOf(this.#call);
  }

  get isStranger(): boolean {
    return this.#options.authenticator.isStranger(this.#call);
  }

  get hasServerCertificate(): boolean {
    return this.#options.authenticator.hasServerCertificate(this.#call.connection);
  }

  get passesClientPorts(): boolean {
    return this.#options.authenticator.passesClientPorts(this.#call.connection);
  }

  get usesJson(): boolean {
    return !(this.#call.connection instanceof TcpSocket);
  }

  get proven(): CallerIdentity {
    return cachedIdentityOf(this.#call);
  }

  get whyNoMember(): string {
    return this.#options.authenticator.whyNoMember(this.#call);
  }

  /** Returns null if the credentials are invalid. */
  #identify(): CallerIdentity | null {
    const { authenticator, users } = this.#options;
    const call = this.#call;
    const userOf = (token: string): ByteString =>
      users.userForToken(
        token,
        authenticator.resumedStreamCountOf(call) > 0,
        call.header(TOKEN_RENEWAL_HEADER),
      );
    try {
      return authenticator.identify(call, users.isEnabled ? userOf : null);
    } catch (error) {
      if (!(error instanceof GrpcError)) throw error;
      this.credentialError = error;
      return null;
    }
  }
}

function declarationOf(path: string): MethodDeclaration {
  return requireDefined(METHODS.get(path), "net/methods.ts has a row for each method");
}
