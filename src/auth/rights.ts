/**
 * Checks callers' permissions for keys, users and roles.
 *
 * Every grant or revocation that completed before a call began must apply to that call. The checks therefore run late:
 * - A read is checked after this member has applied all previously acknowledged writes, and before the response is
 *   sent.
 * - A write is checked just before it goes to the leader, which refuses it if permissions have changed since
 *   (routing/writes/write-routing.ts).
 * - A watch is checked when it begins, and again after every change of users and roles.
 */
import { declarePendingWork } from "../base/process/pending-work.ts";
import { decodeUtf8OrNull, type ByteString } from "../base/byte-string.ts";
import { GrpcError, STATUS } from "../net/grpc/status.ts";
import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import type { CommandContent } from "../engine/kv/commands/command.ts";
import { formatWriteAuthor } from "../engine/kv/history/author.ts";
import { FULL_VISIBILITY, type HistoryVisibility } from "../engine/kv/history/changes-page.ts";
import { intersection, isEmptyRange, singleKeyRange, type KeyRange } from "../engine/kv/key-range.ts";
import type { StateReader } from "../engine/kv/state-reader.ts";
import type { Node } from "../engine/node/node.ts";
import type { UserAuthView, AuthGuard } from "./guard.ts";
import { cachedIdentityOf, tokenOf, type CallWithCallerInfo, type CallerIdentity } from "./identity.ts";
import type { AccessedKeys } from "../net/requests/request-format.ts";
import { METHODS } from "../net/methods.ts";
import {
  type RequiredPermission,
  permissionsNeededForOperation,
} from "../engine/kv/auth/required-permissions.ts";
import { declarationOf } from "../engine/kv/commands/declarations.ts";
import { etcdError, STANDBY_STALE_AUTH_ERROR_TEXT } from "../net/wire/etcd-errors.ts";
import { standbyServesOnlyRoot } from "./stale-users.ts";

/** Returns the permissions that a call by this user requires. Evaluated once the store is up to date. */
export type GetRequiredPermissions = (user: ByteString) => Iterable<RequiredPermission>;

export const NO_PERMISSIONS_REQUIRED: GetRequiredPermissions = () => [];

/** The origin of a call. `connection` is null for the server's internal calls. */
export type RemoteOrInternalCall = Pick<CallWithCallerInfo, "header"> & {
  readonly connection: CallWithCallerInfo["connection"] | null;
};

/** An authorized caller, kept so that a long-lived call can be checked again when permissions change. */
export interface AuthorizedCaller {
  readonly call: RemoteOrInternalCall;
  readonly identity: CallerIdentity;
  /**
   * The auth revision of the user's last password change, as of when the call was authorized. If the user's current
   * value differs, the password has changed during the call. Null if the caller is not a user.
   */
  readonly passwordRevision: number | null;
}

const SERVER_CALLER_IDENTITY: CallerIdentity = { kind: "server" };

/** The latest users and roles that a process knows. */
export interface AuthStateSource {
  readonly auth: AuthState;
}

/** Adapts the replicated users to the interface that the guard needs. */
export function createUserAuthView(
  users: AuthStateSource,
  userOf: UserAuthView["userForToken"],
): UserAuthView {
  return {
    get isEnabled() {
      return users.auth.isEnabled;
    },
    hasUser: (user) => users.auth.users.has(user),
    isRoot: (user) => users.auth.isRoot(user),
    userForToken: userOf,
  };
}

/** The user name of an anonymous caller. No real user has an empty name. */
const ANONYMOUS_USER_NAME = "";

export class Authorizer {
  /** Returns a promise to wait for while this member lacks the secrets that verify tokens, and otherwise null. */
  fetchMissingTokenSecrets: () => Promise<void> | null = () => null;
  readonly #authGuard: AuthGuard;
  readonly #node: Pick<Node, "status" | "awaitLinearizableRead" | "lastAuthChangeIndex">;
  readonly #stateMachine: Pick<StateReader, "appliedIndex" | "store" | "clusterInfo">;
  readonly #authSource: AuthStateSource;
  /** The users and roles at the last notification of the listeners. */
  #authLastSeenByListeners: AuthState;
  #couldOnlyRootReadAtLastNotify = false;
  readonly #permissionListeners = new Set<() => void>();
  #isMemberCatchingUp: boolean;

  constructor(
    guard: AuthGuard,
    node: Pick<Node, "status" | "awaitLinearizableRead" | "lastAuthChangeIndex">,
    machine: Pick<StateReader, "appliedIndex" | "store" | "clusterInfo">,
    users: AuthStateSource,
  ) {
    this.#authGuard = guard;
    this.#node = node;
    this.#stateMachine = machine;
    this.#authSource = users;
    this.#authLastSeenByListeners = users.auth;
    this.#isMemberCatchingUp = node.status().abstains;
    // One listener, that for revoked certificates, lasts as long as the member.
    declarePendingWork("calls that listen for changes of permissions", () =>
      Math.max(0, this.#permissionListeners.size - 1),
    );
  }

  /** Authenticates and authorizes the caller. Throws GrpcError if the caller lacks a required permission. */
  check(call: RemoteOrInternalCall, needs: GetRequiredPermissions): AuthorizedCaller {
    const identity = isRemoteCall(call) ? this.#authGuard.authorize(call) : SERVER_CALLER_IDENTITY;
    const holder = { call, identity, passwordRevision: this.#passwordRevisionOf(identity) };
    const refusal = this.permissionErrorFor(holder, needs);
    if (refusal !== null) throw refusal;
    return holder;
  }

  /**
   * Returns an error if the caller does not currently have the required permissions, and otherwise null. The caller is
   * also denied if the user's password has changed since the call began.
   */
  permissionErrorFor(holder: AuthorizedCaller, needs: GetRequiredPermissions): GrpcError | null {
    const verdict = this.#evaluatePermissions(holder, needs);
    if (verdict === "permitted") return null;
    if (verdict === "stale") return etcdError(STANDBY_STALE_AUTH_ERROR_TEXT);
    const { call, identity } = holder;
    // A call that began while authentication was disabled may be anonymous only because its credentials were never
    // examined. Examine them now: the caller may have a certificate or the cluster secret.
    if (identity.kind === "anonymous" && this.allows(call, needs)) return null;
    return this.reportRefusal(call, permissionDeniedError(call, identity));
  }

  /** Logs that a call is refused, and returns the error. */
  reportRefusal(call: RemoteOrInternalCall, error: GrpcError): GrpcError {
    return isRemoteCall(call) ? this.#authGuard.reportRefusal(call, error) : error;
  }

  get isAuthEnabled(): boolean {
    return this.#authSource.auth.isEnabled;
  }

  /** Returns whether `check` would pass, without logging a denial. */
  allows(call: RemoteOrInternalCall, needs: GetRequiredPermissions): boolean {
    if (!isRemoteCall(call)) return true;
    if (!this.#authGuard.mayCallMethod(call, call.header(":path") ?? "")) return false;
    if (!this.isAuthEnabled) return true;
    const identity = cachedIdentityOf(call);
    const holder = { call, identity, passwordRevision: this.#passwordRevisionOf(identity) };
    return this.#evaluatePermissions(holder, needs) === "permitted";
  }

  /** Returns the user name that is recorded with the caller's writes, or "" if the caller is not a user. */
  userOf(call: RemoteOrInternalCall): ByteString {
    return isRemoteCall(call)
      ? this.#userNameToRecordAsAuthor(this.#authGuard.identityOf(call))
      : ANONYMOUS_USER_NAME;
  }

  /**
   * `user` is an earlier result of `userOf(call)`. Returns whether the call still belongs to that user. For example, a
   * call that counted as anonymous can belong to a named user once authentication is enabled. Call `allows` first,
   * which refreshes the caller's identity.
   */
  callStillBelongsToUser(call: RemoteOrInternalCall, user: ByteString): boolean {
    return (
      !this.isAuthEnabled ||
      !isRemoteCall(call) ||
      this.#userNameToRecordAsAuthor(cachedIdentityOf(call)) === user
    );
  }

  authorOf(call: RemoteOrInternalCall, user: ByteString = this.userOf(call)): ByteString {
    return isRemoteCall(call)
      ? formatWriteAuthor(this.#authGuard.authenticator.clientAddressOf(call), user)
      : "";
  }

  /**
   * Returns the key ranges whose history the caller may read, and whether it may see the writers' addresses.
   * The caller must already be authenticated. Throws GrpcError if it may read none of the keys in `range`.
   */
  historyVisibilityOf(call: CallWithCallerInfo, range: KeyRange): HistoryVisibility {
    const { auth } = this.#authSource;
    const identity = cachedIdentityOf(call);
    const user = identity.kind === "user" ? identity.name : ANONYMOUS_USER_NAME;
    if (!auth.isEnabled || identity.kind === "server" || auth.isRoot(user)) return FULL_VISIBILITY;
    if (this.#areReadsRootOnly) throw etcdError(STANDBY_STALE_AUTH_ERROR_TEXT);
    if (auth.permits(user, "read", range)) return { readableRanges: null, showsClientAddresses: false };
    const ranges = auth
      .permissionsGrantedTo(user)
      .filter((each) => each.access !== "write" && !isEmptyRange(intersection(each.range, range)))
      .map((each) => each.range);
    if (ranges.length === 0) throw this.reportRefusal(call, permissionDeniedError(call, identity));
    return { readableRanges: ranges, showsClientAddresses: false };
  }

  lazyPermissionsNeededForCommand(content: CommandContent): GetRequiredPermissions {
    return () => declarationOf(content).requiredPermissions(content, this.#stateMachine.store);
  }

  /** Returns whether the caller may access these keys, according to this member's possibly stale permissions. */
  mayAccessKeys(call: CallWithCallerInfo, keys: AccessedKeys): boolean {
    const { within } = keys;
    if (within === undefined) return this.allows(call, this.lazyPermissionsNeededForKeys(keys));
    const { auth } = this.#authSource;
    return this.allows(call, (user) => {
      const permissions = auth.permissionsGrantedTo(user);
      const granted = permissions.filter(({ range }) => !isEmptyRange(intersection(range, within)));
      return granted.some(({ access }) => access !== "read") &&
        granted.some(({ access }) => access !== "write")
        ? []
        : ["root"];
    });
  }

  lazyPermissionsNeededForKeys(keys: AccessedKeys | null): GetRequiredPermissions {
    const operation = keys?.omitsUnreadableKeys ? null : keys?.operation;
    return operation
      ? () => permissionsNeededForOperation(operation, this.#stateMachine.store)
      : NO_PERMISSIONS_REQUIRED;
  }

  /**
   * Whether this member started without data and has not caught up. Its permissions are then unreliable: it may already
   * have keys, but not yet the entry that enabled authentication.
   */
  get isMemberCatchingUp(): boolean {
    this.#updateIsMemberCatchingUp();
    return this.#isMemberCatchingUp;
  }

  /**
   * Waits for a linearizable read, so that permissions are current. A call with a token waits even if authentication
   * seems disabled, because this member may not have applied AuthEnable yet. The promise also resolves if the read
   * fails, and permissions may then be stale.
   */
  async waitForLatestPermissions(call: RemoteOrInternalCall): Promise<void> {
    if (!this.isAuthEnabled && tokenOf(call) === null) return;
    // An attempt to fetch the secrets fails if the leader's users have changed since. So catch up again after each.
    while ((await this.#node.awaitLinearizableRead()).kind === "ready") {
      const fetching = this.untilTokenCanBeChecked(call);
      if (fetching === null) return;
      await fetching;
    }
  }

  /** Returns null if the call's token, if any, can be checked now. Otherwise returns a promise after which to ask again. */
  untilTokenCanBeChecked(call: RemoteOrInternalCall): Promise<void> | null {
    const fetching = this.fetchMissingTokenSecrets();
    return fetching === null || tokenOf(call) === null ? null : fetching;
  }

  /** Calls `listener` after each change of permissions. Returns a function that unsubscribes. */
  onPermissionsChanged(listener: () => void): () => void {
    this.#permissionListeners.add(listener);
    return () => this.#permissionListeners.delete(listener);
  }

  /**
   * Notifies the listeners if permissions have changed. Runs after log entries are applied, and before their events are
   * sent to watches.
   */
  onEntriesApplied(): void {
    this.#updateIsMemberCatchingUp();
    if (
      this.#authLastSeenByListeners === this.#authSource.auth &&
      this.#couldOnlyRootReadAtLastNotify === this.#areReadsRootOnly
    )
      return;
    this.#couldOnlyRootReadAtLastNotify = this.#areReadsRootOnly;
    this.#authLastSeenByListeners = this.#authSource.auth;
    for (const listener of this.#permissionListeners) listener();
  }

  /**
   * Returns the user name to record as the author of a write. With authentication enabled, a member or frontend that
   * calls on its own behalf is recorded as root.
   */
  #userNameToRecordAsAuthor(identity: CallerIdentity): ByteString {
    if (identity.kind === "user") return identity.name;
    return identity.kind === "server" && this.isAuthEnabled ? "root" : ANONYMOUS_USER_NAME;
  }

  #updateIsMemberCatchingUp(): void {
    if (!this.#isMemberCatchingUp) return;
    const { abstains, commitIndex } = this.#node.status();
    this.#isMemberCatchingUp = abstains || this.#stateMachine.appliedIndex < commitIndex;
  }

  get #areReadsRootOnly(): boolean {
    return standbyServesOnlyRoot(this.#stateMachine.clusterInfo.standby);
  }

  #evaluatePermissions(
    { identity, passwordRevision }: AuthorizedCaller,
    needs: GetRequiredPermissions,
  ): "permitted" | "denied" | "stale" {
    const { auth } = this.#authSource;
    if (!auth.isEnabled || identity.kind === "server") return "permitted";
    if (passwordRevision !== this.#passwordRevisionOf(identity)) return "denied";
    const user = identity.kind === "user" ? identity.name : ANONYMOUS_USER_NAME;
    if (auth.isRoot(user)) return "permitted";
    for (const need of needs(user)) {
      if (need === "root" || !auth.permits(user, need.access, need.range)) return "denied";
      if (need.access === "read" && this.#areReadsRootOnly) return "stale";
    }
    return "permitted";
  }

  #passwordRevisionOf(identity: CallerIdentity): number | null {
    if (identity.kind !== "user") return null;
    return this.#authSource.auth.users.get(identity.name)?.passwordRevision ?? null;
  }
}

function isRemoteCall(call: RemoteOrInternalCall): call is CallWithCallerInfo {
  return call.connection !== null;
}

function permissionDeniedError(call: RemoteOrInternalCall, identity: CallerIdentity): GrpcError {
  if (METHODS.get(call.header(":path") ?? "")?.isNative !== true) {
    return new GrpcError(STATUS.permissionDenied, "etcdserver: permission denied");
  }
  const who = identity.kind === "user" ? `the user ${decodeUtf8OrNull(identity.name)}` : "the caller";
  return new GrpcError(STATUS.permissionDenied, `no role of ${who} permits this`);
}

/** Yields the permissions required to read these keys. */
export function* permissionsNeededToRead(
  keys: Iterable<ByteString>,
): Generator<RequiredPermission, void, undefined> {
  for (const key of keys) yield { access: "read", range: singleKeyRange(key) };
}
