/** etcd's Auth service, which manages users and roles, and issues login tokens. */
import type { AuthEnabling } from "../../peer/auth-enabling.ts";
import { decodeUtf8OrNull, type ByteString } from "../../../base/byte-string.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { featureWaitsText, MIN_VERSION_FOR_REPLACING_TOKEN_KEY } from "../../../engine/kv/cluster-version.ts";
import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";
import { ROOT_NAME } from "../../../engine/kv/log-rules.ts";
import { bcryptCost } from "../../../engine/kv/auth/password-hash.ts";
import { permissionFields } from "../../../engine/kv/auth/permission-message.ts";
import { ACCESS_TYPES, FULL_ACCESS } from "../../../engine/kv/auth/permission.ts";
import { isEmptyRange } from "../../../engine/kv/key-range.ts";
import { keyRangeFromEtcd } from "../../../engine/kv/txn/transaction-codec.ts";
import { TOKEN_RENEWAL_HEADER, tokenOf, type Authenticator } from "../../../auth/identity.ts";
import { NO_PERMISSIONS_REQUIRED } from "../../../auth/rights.ts";
import type { GrpcError } from "../../../net/grpc/status.ts";
import type { OutgoingEtcdMessage, EtcdMessages } from "../../../net/wire/etcd-codec.ts";
import { argumentError, etcdError } from "../../../net/wire/etcd-errors.ts";
import type { EtcdContext } from "../context.ts";
import type { PasswordService } from "../../../auth/passwords.ts";
import type { Tokens } from "../../../auth/tokens.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import type { MethodDeclaration } from "../../../net/declaration.ts";
import type { ServerCall } from "../../../net/grpc/server/server-call.ts";

export interface AuthContext extends EtcdContext {
  readonly authenticator: Authenticator;
  readonly passwordService: PasswordService;
  readonly tokens: Tokens;
  /** Resolves when this member has saved its current users and roles to disk. */
  readonly waitUntilUsersSavedToDisk: () => Promise<void>;
  readonly authEnabling: AuthEnabling;
}

/** The maximum length of a user or role name. Tokens contain the user name, and must fit in an HTTP header. */
const MAX_USER_OR_ROLE_NAME_BYTES = 256;
/** Bounds the memory that logins use. Anyone can send a login request, and it may wait in a queue for seconds. */
export const MAX_PASSWORD_BYTES = 1024;
/** The highest bcrypt cost accepted. Checking such a hash takes about 4 s, and all other logins wait meanwhile. */
const MAX_BCRYPT_COST = 16;

/** Throws GrpcError if the request is about a user or a role whose name is not valid. */
function checkUserOrRoleName({ name, user, role }: UserOrRoleRequest): void {
  const subject = name ?? user ?? role ?? "";
  if (subject.length > MAX_USER_OR_ROLE_NAME_BYTES)
    throw argumentError(`a name has more than ${MAX_USER_OR_ROLE_NAME_BYTES} bytes`);
  if (decodeUtf8OrNull(subject) === null) throw argumentError("a name is not valid UTF-8");
}

/** A request about a user or a role. The name is in the first of these fields that is present. */
type UserOrRoleRequest = Readonly<Partial<Record<"name" | "user" | "role", ByteString>>>;

/** Creates a method that changes users or roles. `changeOf` converts the request to a change, or throws GrpcError. */
function serveAuthChange<Request extends UserOrRoleRequest>(
  context: AuthContext,
  rpc: MethodDeclaration<Request>,
  changeOf: (request: Request) => AuthChange | Promise<AuthChange>,
  onceEnabled?: () => Promise<void>,
): ServedMethod {
  const { access } = context;
  return serveUnary(context, rpc, async (request, call) => {
    checkUserOrRoleName(request);
    // Authorize the caller before `changeOf` hashes a password, so that unauthorized callers cannot keep this server
    // busy. NO_PERMISSIONS_REQUIRED only skips the checks on keys: the caller must still be allowed to call this
    // method.
    await access.prepareLinearizableRead(call, NO_PERMISSIONS_REQUIRED);
    const wasEnabled = context.machine.auth.isEnabled;
    const content = { kind: "auth", change: await changeOf(request) } as const;
    const response = await access.write(call, content);
    // Wait until the users file is saved. While no server runs, the frontend reads that file to authorize StartRaft
    // calls. After a power failure, an outdated file could still say that authentication is disabled, and the frontend
    // would accept StartRaft without a login.
    await access.awaitDiskWriteWithTimeout(context.waitUntilUsersSavedToDisk());
    if (!wasEnabled) await onceEnabled?.();
    return response;
  });
}

function authChangeMethods(context: AuthContext): readonly ServedMethod[] {
  const { Auth } = RPC;
  return [
    serveAuthChange(
      context,
      Auth.AuthEnable,
      async () => {
        if (!context.machine.auth.isEnabled) await context.authEnabling.requireAllMembers();
        return { kind: "enable", tokenKey: context.generateSecureRandomString() };
      },
      () => context.authEnabling.waitUntilAllMembersEnforceIt(),
    ),
    serveAuthChange(context, Auth.AuthDisable, () => ({ kind: "disable" })),
    serveAuthChange(context, Auth.UserAdd, async ({ name, password, options, hashedPassword }) => {
      if (name === "") throw etcdError("user name is empty");
      const passwordHash = options?.no_password
        ? null
        : await hashPasswordOrUseGivenHash(password, hashedPassword, context);
      return { kind: "addUser", user: name, passwordHash };
    }),
    serveAuthChange(context, Auth.UserChangePassword, async ({ name, password, hashedPassword }) => {
      const passwordHash = await hashPasswordOrUseGivenHash(password, hashedPassword, context);
      return { kind: "setPassword", user: name, passwordHash };
    }),
    serveAuthChange(context, Auth.UserDelete, ({ name }) => ({ kind: "deleteUser", user: name })),
    serveAuthChange(context, Auth.UserGrantRole, ({ user, role }) => ({ kind: "grantRole", user, role })),
    serveAuthChange(context, Auth.UserRevokeRole, ({ name, role }) => ({
      kind: "revokeRole",
      user: name,
      role,
    })),
    serveAuthChange(context, Auth.RoleAdd, ({ name }) => {
      if (name === "") throw etcdError("role name is empty");
      return { kind: "addRole", role: name };
    }),
    serveAuthChange(context, Auth.RoleDelete, ({ role }) => ({ kind: "deleteRole", role })),
    serveAuthChange(context, Auth.RoleGrantPermission, ({ name, perm }) => {
      if (perm === null) throw etcdError("invalid auth management");
      const [range, access] = [keyRangeFromEtcd(perm.key, perm.range_end), ACCESS_TYPES[perm.permType]];
      if (access === undefined) throw argumentError("unknown type of permission");
      if (range.start === "" || isEmptyRange(range)) throw etcdError("invalid auth management");
      return { kind: "grantPermission", role: name, range, access };
    }),
    serveAuthChange(context, Auth.RoleRevokePermission, ({ role, key, range_end }) => {
      return { kind: "revokePermission", role, range: keyRangeFromEtcd(key, range_end) };
    }),
  ];
}

async function replaceTokenKey(context: AuthContext, call: ServerCall): Promise<object> {
  const { access, machine } = context;
  const { version } = machine.clusterInfo;
  if (version < MIN_VERSION_FOR_REPLACING_TOKEN_KEY) {
    const why = featureWaitsText("replacing the key", MIN_VERSION_FOR_REPLACING_TOKEN_KEY, version);
    throw new RaftKvError("failedPrecondition", why);
  }
  const change = { kind: "replaceTokenKey", tokenKey: context.generateSecureRandomString() } as const;
  await access.write(call, { kind: "auth", change });
  // A frontend on this machine verifies tokens with the users file when it starts or stops members.
  await access.awaitDiskWriteWithTimeout(context.waitUntilUsersSavedToDisk());
  return {};
}

export function authService(context: AuthContext): readonly ServedMethod[] {
  const { headerEncoder, machine, access } = context;

  /**
   * Creates a read-only Auth method. `fieldsOf` returns the response's fields, or throws GrpcError. `isOwn` returns
   * whether the user may make this request without the root role.
   */
  const read = <Request extends UserOrRoleRequest, Type extends keyof EtcdMessages>(
    rpc: MethodDeclaration<Request>,
    type: Type,
    fieldsOf: (request: Request, call: ServerCall) => OutgoingEtcdMessage<Type>,
    isOwn: (user: ByteString, request: Request) => boolean = () => true,
  ): ServedMethod =>
    serveUnary(context, rpc, async (request, call) => {
      checkUserOrRoleName(request);
      await access.prepareLinearizableRead(call, (user) => (isOwn(user, request) ? [] : ["root"]));
      return headerEncoder.encodeResponse(machine.revision, type, fieldsOf(request, call));
    });

  const authenticate: Handler<EtcdMessages["AuthenticateRequest"]> = async (
    { name: user, password },
    call,
    bytes,
  ) => {
    checkUserOrRoleName({ user });
    if (bytes.length > 2 * MAX_PASSWORD_BYTES) throw etcdError("request is too large");
    await access.prepareLinearizableRead(call, NO_PERMISSIONS_REQUIRED);
    const { auth } = machine;
    if (!auth.isEnabled) throw etcdError("authentication is not enabled");
    const { passwordHash = null, passwordRevision = 0 } = auth.users.get(user) ?? {};
    call.memory.releaseHandlerMemory();
    const isCorrect = await context.passwordService
      .verifyPassword(user, password, passwordHash, context.authenticator.clientAddressOf(call), call)
      .catch((error: GrpcError) =>
        Promise.reject(call.isOver ? error : context.authorizer.reportRefusal(call, error)),
      );
    if (!isCorrect) {
      context.audit.recordFailedLogin(context.authorizer.authorOf(call, auth.users.has(user) ? user : ""));
      throw context.authorizer.reportRefusal(
        call,
        etcdError("authentication failed, invalid user ID or password"),
      );
    }
    await context.authorizer.fetchMissingTokenSecrets();
    const token = context.tokens.issue(user, passwordRevision);
    return headerEncoder.encodeResponse(machine.revision, "AuthenticateResponse", { token });
  };

  return [
    ...authChangeMethods(context),
    serveUnary(context, RPC.Tokens.ReplaceTokenKey, (_, call) => replaceTokenKey(context, call)),
    serveUnary(context, RPC.Auth.Authenticate, authenticate),
    read(RPC.Auth.AuthStatus, "AuthStatusResponse", (_, call) => {
      const token = tokenOf(call);
      // AuthStatus needs no token. But if the client sends a token, it must be valid, as in etcd.
      if (machine.auth.isEnabled && token !== null)
        context.tokens.userForToken(token, false, call.header(TOKEN_RENEWAL_HEADER));
      return { enabled: machine.auth.isEnabled, authRevision: machine.auth.revision };
    }),
    read(RPC.Auth.UserList, "AuthUserListResponse", () => ({
      users: [...machine.auth.users.keys()].toSorted(),
    })),
    read(RPC.Auth.RoleList, "AuthRoleListResponse", () => ({
      roles: [...machine.auth.roles.keys()].toSorted(),
    })),
    read(
      RPC.Auth.UserGet,
      "AuthUserGetResponse",
      ({ name }) => {
        const user = machine.auth.users.get(name);
        if (user === undefined) throw etcdError("user name not found");
        return { roles: user.roles };
      },
      (user, { name }) => user === name,
    ),
    read(
      RPC.Auth.RoleGet,
      "AuthRoleGetResponse",
      ({ role: name }) => {
        const permissions = machine.auth.roles.get(name);
        if (permissions === undefined) throw etcdError("role name not found");
        return { perm: (name === ROOT_NAME ? [FULL_ACCESS] : permissions).map(permissionFields) };
      },
      (user, { role }) => machine.auth.users.get(user)?.roles.includes(role) === true,
    ),
  ];
}

/**
 * Hashes `password`. If `password` is empty, returns the hash that the client supplied in `hashed`. If both are empty,
 * returns null, which disables password login.
 */
async function hashPasswordOrUseGivenHash(
  password: ByteString,
  hashed: ByteString,
  context: AuthContext,
): Promise<string | null> {
  if (password.length > MAX_PASSWORD_BYTES) throw etcdError("request is too large");
  if (password !== "") return context.passwordService.hash(password);
  if (hashed === "") return null;
  const hash = Buffer.from(hashed, "base64").toString("latin1");
  if ((bcryptCost(hash) ?? Infinity) > MAX_BCRYPT_COST) {
    throw argumentError(
      `hashedPassword must be a bcrypt hash in base64, with a cost of at most ${MAX_BCRYPT_COST}`,
    );
  }
  return hash;
}
