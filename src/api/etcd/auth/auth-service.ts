/** The service Auth of etcd: users, their roles, and the tokens that prove who a client is. */
import { textOf, type ByteString } from "../../../base/byte-string.ts";
import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";
import { ROOT } from "../../../engine/kv/log-rules.ts";
import { bcryptCost } from "../../../engine/kv/auth/password-hash.ts";
import { encodePermission } from "../../../engine/kv/auth/permission-message.ts";
import { ACCESS, type Permission } from "../../../engine/kv/auth/permission.ts";
import { isEmptyRange } from "../../../engine/kv/key-range.ts";
import { rangeOf } from "../../../engine/kv/txn/transaction-codec.ts";
import { tokenOf, type Trust } from "../../../auth/identity.ts";
import { NO_NEEDS, type Needs } from "../../../auth/rights.ts";
import type { GrpcError } from "../../../net/grpc/status.ts";
import { fieldIn, fieldsIn, type Fields } from "../../../net/wire/etcd-codec.ts";
import { argumentError, etcdError } from "../../../net/wire/etcd-errors.ts";
import { checkHashedPassword } from "../../legacy/first-version-limits.ts";
import { keepAuthRequest } from "../../legacy/old-requests.ts";
import type { EtcdContext } from "../context.ts";
import type { Passwords } from "../../../auth/passwords.ts";
import type { Tokens } from "../../../auth/tokens.ts";
import { type Handler, type ServedMethod, serveUnary } from "../../calls/pipeline.ts";
import { RPC } from "../../../net/methods.ts";
import { decoded } from "../../../net/requests/request-cursor.ts";

export interface AuthContext extends EtcdContext {
  readonly trust: Trust;
  readonly passwords: Passwords;
  readonly tokens: Tokens;
  /** Resolves when the users and roles that this server has applied are saved. */
  readonly usersSaved: () => Promise<void>;
  /** Rejects with GrpcError if the servers could not recognise each other with authentication. */
  readonly checkPeers: () => Promise<void>;
}

/** Names are in tokens, which are headers of calls. */
const MAX_NAME_BYTES = 256;
/** Logins wait in memory for seconds, and anybody can send them. */
const MAX_PASSWORD_BYTES = 1024;
/** All logins wait while one hash is checked. At this cost, that takes some 4 s. */
const MAX_BCRYPT_COST = 16;

/** Decodes a request, and returns what makes the change of it. Both throw GrpcError. */
type ChangeOf = (request: Buffer) => (context: AuthContext) => AuthChange | Promise<AuthChange>;

/** Decodes the fields `names` of a request as bytes. The first is the name of a user or a role. Throws GrpcError. */
function textsOf<const N extends readonly string[]>(request: Buffer, type: string, names: N): Texts<N> {
  const fields = decoded(request, fieldsIn(type, Object.fromEntries(names.map((name) => [name, ""]))));
  const texts = Object.values(fields);
  const [name = ""] = texts;
  if (name.length > MAX_NAME_BYTES) throw argumentError(`a name has more than ${MAX_NAME_BYTES} bytes`);
  if (textOf(name) === null) throw argumentError("a name is not valid UTF-8");
  return texts as Texts<N>;
}

type Texts<N> = { readonly [K in keyof N]: ByteString };

function changeOf<const N extends readonly string[]>(
  type: string,
  names: N,
  make: (texts: Texts<N>, context: AuthContext) => AuthChange | Promise<AuthChange>,
): ChangeOf {
  return (request) => make.bind(null, textsOf(request, type, names));
}

type AuthMethod = keyof typeof RPC.Auth;

const CHANGES: Readonly<Partial<Record<AuthMethod, ChangeOf>>> = {
  AuthEnable: changeOf("AuthEnableRequest", [], async (_, { machine, checkPeers, newSecret }) => {
    if (!machine.auth.isEnabled) await checkPeers();
    return { kind: "enable", tokenKey: newSecret() };
  }),
  AuthDisable: changeOf("AuthDisableRequest", [], () => ({ kind: "disable" })),
  UserAdd: changeOf(
    "AuthUserAddRequest",
    ["name", "password", "options", "hashedPassword"],
    async ([user, password, options, hashed], context) => {
      if (user === "") throw etcdError("user name is empty");
      const hasNoPassword = decoded(
        Buffer.from(options, "latin1"),
        fieldIn("UserAddOptions", "no_password", false),
      );
      return {
        kind: "addUser",
        user,
        passwordHash: hasNoPassword ? null : await hashOf(password, hashed, context),
      };
    },
  ),
  UserChangePassword: changeOf(
    "AuthUserChangePasswordRequest",
    ["name", "password", "hashedPassword"],
    async ([user, password, hashed], context) => {
      return { kind: "setPassword", user, passwordHash: await hashOf(password, hashed, context) };
    },
  ),
  UserDelete: changeOf("AuthUserDeleteRequest", ["name"], ([user]) => ({ kind: "deleteUser", user })),
  UserGrantRole: changeOf("AuthUserGrantRoleRequest", ["user", "role"], ([user, role]) => {
    return { kind: "grantRole", user, role };
  }),
  UserRevokeRole: changeOf("AuthUserRevokeRoleRequest", ["name", "role"], ([user, role]) => {
    return { kind: "revokeRole", user, role };
  }),
  RoleAdd: changeOf("AuthRoleAddRequest", ["name"], ([role]) => {
    if (role === "") throw etcdError("role name is empty");
    return { kind: "addRole", role };
  }),
  RoleDelete: changeOf("AuthRoleDeleteRequest", ["role"], ([role]) => ({ kind: "deleteRole", role })),
  RoleGrantPermission: changeOf("AuthRoleGrantPermissionRequest", ["name", "perm"], ([role, permission]) => {
    const { permType, key, range_end } = decoded(Buffer.from(permission, "latin1"), PERMISSION);
    const [range, access] = [rangeOf(key, range_end), ACCESS[permType]];
    if (access === undefined) throw argumentError("unknown type of permission");
    if (range.start === "" || isEmptyRange(range)) throw etcdError("invalid auth management");
    return { kind: "grantPermission", role, range, access };
  }),
  RoleRevokePermission: changeOf(
    "AuthRoleRevokePermissionRequest",
    ["role", "key", "range_end"],
    ([role, key, rangeEnd]) => {
      return { kind: "revokePermission", role, range: rangeOf(key, rangeEnd) };
    },
  ),
};

const PERMISSION = fieldsIn("Permission", { permType: 0, key: "", range_end: "" });

export function authService(context: AuthContext): readonly ServedMethod[] {
  const { headers, machine, access } = context;

  const change = (name: AuthMethod, decode: ChangeOf): ServedMethod => {
    const { path } = RPC.Auth[name];
    const serve: Handler = async (request, call) => {
      const make = decode(request);
      // Nobody else may keep this server busy with hashes.
      await access.ready(call, NO_NEEDS);
      const content = { kind: "auth", change: await make(context) } as const;
      keepAuthRequest(content.change, [path, request]);
      const response = await access.write(call, content);
      // Otherwise a power failure now could let anybody call StartRaft, although authentication was enabled.
      await access.saved(context.usersSaved());
      return response;
    };
    return serveUnary(context, RPC.Auth[name], serve);
  };

  /**
   * `names` has the field of the request that names a user or a role, if there is one. `fieldsOf` returns the fields after the header,
   * and throws GrpcError. `isOwn` tells whether users may read this about themselves, without the role root.
   */
  const read = (
    rpc: AuthMethod,
    names: readonly string[],
    fieldsOf: (name: ByteString, token: string | null) => Fields,
    isOwn: (user: ByteString, name: ByteString) => boolean = () => true,
  ): ServedMethod => {
    const type = rpc.startsWith("Auth") ? rpc : `Auth${rpc}`;
    const serve: Handler = async (request, call) => {
      const [name = ""] = textsOf(request, `${type}Request`, names);
      const needs: Needs = (user) => (isOwn(user, name) ? [] : ["root"]);
      await access.ready(call, needs);
      return headers.message(machine.revision, `${type}Response`, fieldsOf(name, tokenOf(call)));
    };
    return serveUnary(context, RPC.Auth[rpc], serve);
  };

  const authenticate: Handler = async (request, call) => {
    const [user, password] = textsOf(request, "AuthenticateRequest", ["name", "password"]);
    if (request.length > 2 * MAX_PASSWORD_BYTES) throw etcdError("request is too large");
    await access.ready(call, NO_NEEDS);
    const { auth } = machine;
    if (!auth.isEnabled) throw etcdError("authentication is not enabled");
    const { passwordHash = null, passwordRevision = 0 } = auth.users.get(user) ?? {};
    call.memory.releaseClaim();
    const isCorrect = await context.passwords
      .isCorrect(user, password, passwordHash, context.trust.clientAddressOf(call), call)
      .catch((error: GrpcError) => Promise.reject(call.isOver ? error : context.rights.refused(call, error)));
    if (!isCorrect) {
      throw context.rights.refused(call, etcdError("authentication failed, invalid user ID or password"));
    }
    const token = context.tokens.issue(user, passwordRevision);
    return headers.message(machine.revision, "AuthenticateResponse", { token });
  };

  return [
    ...Object.entries(CHANGES).map(([name, decode]) => change(name as AuthMethod, decode)),
    serveUnary(context, RPC.Auth.Authenticate, authenticate),
    read("AuthStatus", [], (_, token) => {
      // The call needs no token. As in etcd, one that is sent must be valid.
      if (machine.auth.isEnabled && token !== null) context.tokens.userOf(token);
      return { enabled: machine.auth.isEnabled, authRevision: machine.auth.revision };
    }),
    read("UserList", [], () => ({ users: [...machine.auth.users.keys()].toSorted() })),
    read("RoleList", [], () => ({ roles: [...machine.auth.roles.keys()].toSorted() })),
    read(
      "UserGet",
      ["name"],
      (name) => {
        const user = machine.auth.users.get(name);
        if (user === undefined) throw etcdError("user name not found");
        return { roles: user.roles };
      },
      (user, name) => user === name,
    ),
    read(
      "RoleGet",
      ["role"],
      (name) => {
        const permissions = machine.auth.roles.get(name);
        if (permissions === undefined) throw etcdError("role name not found");
        return { perm: (name === ROOT ? [EVERYTHING] : permissions).map(encodePermission) };
      },
      (user, role) => machine.auth.users.get(user)?.roles.includes(role) === true,
    ),
  ];
}

/** `hashed` counts only without a password. Returns null if both are empty: the user cannot log in with a password. */
async function hashOf(
  password: ByteString,
  hashed: ByteString,
  context: AuthContext,
): Promise<string | null> {
  if (password.length > MAX_PASSWORD_BYTES) throw etcdError("request is too large");
  if (password !== "") return context.passwords.hash(password);
  if (hashed === "") return null;
  const hash = Buffer.from(hashed, "base64").toString("latin1");
  if ((bcryptCost(hash) ?? Infinity) > MAX_BCRYPT_COST) {
    throw argumentError(
      `hashedPassword must be a bcrypt hash in base64, with a cost of at most ${MAX_BCRYPT_COST}`,
    );
  }
  checkHashedPassword(context.machine);
  return hash;
}

/** What the role root may do. */
const EVERYTHING: Permission = { range: { start: "", end: null }, access: "readWrite" };
