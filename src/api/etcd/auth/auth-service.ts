/** The service Auth of etcd: users, their roles, and the tokens that prove who a client is. */
import { textOf, type ByteString } from "../../../base/byte-string.ts";
import { bytesTag, integerTag, type MessageCursor } from "../../../base/protobuf/message-cursor.ts";
import { encodeMessage, type Field } from "../../../base/protobuf/message-writer.ts";
import { invalid } from "../../../base/received.ts";
import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";
import { ROOT } from "../../../engine/kv/log-rules.ts";
import { bcryptCost } from "../../../engine/kv/auth/password-hash.ts";
import { encodePermission } from "../../../engine/kv/auth/permission-message.ts";
import { ACCESS, type Permission } from "../../../engine/kv/auth/permission.ts";
import { isEmptyRange } from "../../../engine/kv/key-range.ts";
import { rangeOf } from "../../../engine/kv/txn/transaction-codec.ts";
import { clientAddressOf, tokenOf } from "../../../auth/identity.ts";
import { NO_NEEDS, type Needs } from "../../../auth/rights.ts";
import type { GrpcError } from "../../../net/grpc/status.ts";
import { argumentError, etcdError } from "../../../net/wire/etcd-errors.ts";
import { checkHashedPassword } from "../../legacy/first-version-limits.ts";
import { keepAuthRequest } from "../../legacy/old-requests.ts";
import { decoded, method, type EtcdContext, type EtcdMethod, type Serve } from "../method.ts";
import type { Passwords } from "../../../auth/passwords.ts";
import type { Tokens } from "../../../auth/tokens.ts";

export interface AuthContext extends EtcdContext {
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

/** The fields 1 to 4 of a request. In all requests they are strings, bytes or messages. */
type Fields = readonly [ByteString, ByteString, ByteString, ByteString];

type ChangeOf = (fields: Fields, context: AuthContext) => AuthChange | Promise<AuthChange>;

const CHANGES: Readonly<Record<string, ChangeOf>> = {
  AuthEnable: async (_, { machine, checkPeers, newSecret }) => {
    if (!machine.auth.isEnabled) await checkPeers();
    return { kind: "enable", tokenKey: newSecret() };
  },
  AuthDisable: () => ({ kind: "disable" }),
  UserAdd: async ([user, password, options, hashed], context) => {
    if (user === "") throw etcdError("user name is empty");
    const hasNoPassword = decoded(Buffer.from(options, "latin1"), isFirstTrue);
    return {
      kind: "addUser",
      user,
      passwordHash: hasNoPassword ? null : await hashOf(password, hashed, context),
    };
  },
  UserChangePassword: async ([user, password, hashed], context) => {
    return { kind: "setPassword", user, passwordHash: await hashOf(password, hashed, context) };
  },
  UserDelete: ([user]) => ({ kind: "deleteUser", user }),
  UserGrantRole: ([user, role]) => ({ kind: "grantRole", user, role }),
  UserRevokeRole: ([user, role]) => ({ kind: "revokeRole", user, role }),
  RoleAdd: ([role]) => {
    if (role === "") throw etcdError("role name is empty");
    return { kind: "addRole", role };
  },
  RoleDelete: ([role]) => ({ kind: "deleteRole", role }),
  RoleGrantPermission: ([role, permission]) => {
    const { range, access } = decoded(Buffer.from(permission, "latin1"), decodePermission);
    if (range.start === "" || isEmptyRange(range)) throw etcdError("invalid auth management");
    return { kind: "grantPermission", role, range, access };
  },
  RoleRevokePermission: ([role, key, rangeEnd]) => {
    return { kind: "revokePermission", role, range: rangeOf(key, rangeEnd) };
  },
};

export const AUTHENTICATE = "/etcdserverpb.Auth/Authenticate";

export function authService(context: AuthContext): readonly EtcdMethod[] {
  const { headers, machine, access } = context;

  const change = (name: string, changeOf: ChangeOf): EtcdMethod => {
    const path = `/etcdserverpb.Auth/${name}`;
    const serve: Serve = async (_, request, call) => {
      const fields = decoded(request, decodeFields);
      // Nobody else may keep this server busy with hashes.
      await access.ready(call, NO_NEEDS);
      const content = { kind: "auth", change: await changeOf(fields, context) } as const;
      keepAuthRequest(content.change, [path, request]);
      const response = await access.write(call, content);
      // Otherwise a power failure now could let anybody call StartRaft, although authentication was enabled.
      await access.saved(context.usersSaved());
      return response;
    };
    return [path, method(context, serve)];
  };

  /**
   * `fieldsOf` returns the fields after the header. Throws GrpcError. `isOwn` tells whether users may read this about themselves, without
   * the role root.
   */
  const read = (
    rpc: string,
    fieldsOf: (name: ByteString, token: string | null) => readonly Field[],
    isOwn: (user: ByteString, name: ByteString) => boolean = () => true,
  ): EtcdMethod => {
    const serve: Serve = async (_, request, call) => {
      const [name] = decoded(request, decodeFields);
      const needs: Needs = (user) => (isOwn(user, name) ? [] : ["root"]);
      await access.ready(call, needs);
      const fields = encodeMessage(fieldsOf(name, tokenOf(call)));
      return Buffer.concat([headers.field(machine.revision), fields]);
    };
    return [`/etcdserverpb.Auth/${rpc}`, method(context, serve)];
  };

  const authenticate: Serve = async (_, request, call) => {
    const [user, password] = decoded(request, decodeFields);
    if (request.length > 2 * MAX_PASSWORD_BYTES) throw etcdError("request is too large");
    await access.ready(call, NO_NEEDS);
    const { auth } = machine;
    if (!auth.isEnabled) throw etcdError("authentication is not enabled");
    const { passwordHash = null, passwordRevision = 0 } = auth.users.get(user) ?? {};
    call.releaseClaim();
    const isCorrect = await context.passwords
      .isCorrect(user, password, passwordHash, clientAddressOf(call), call)
      .catch((error: GrpcError) => Promise.reject(call.isOver ? error : context.rights.refused(call, error)));
    if (!isCorrect) {
      throw context.rights.refused(call, etcdError("authentication failed, invalid user ID or password"));
    }
    const token = context.tokens.issue(user, passwordRevision);
    return Buffer.concat([headers.field(machine.revision), encodeMessage([[2, token]])]);
  };

  return [
    ...Object.entries(CHANGES).map(([name, changeOf]) => change(name, changeOf)),
    [AUTHENTICATE, method(context, authenticate)],
    read("AuthStatus", (_, token) => {
      // The call needs no token. As in etcd, one that is sent must be valid.
      if (machine.auth.isEnabled && token !== null) context.tokens.userOf(token);
      return [
        [2, Number(machine.auth.isEnabled)],
        [3, machine.auth.revision],
      ];
    }),
    read("UserList", () => sortedNames(machine.auth.users)),
    read("RoleList", () => sortedNames(machine.auth.roles)),
    read(
      "UserGet",
      (name) => {
        const user = machine.auth.users.get(name);
        if (user === undefined) throw etcdError("user name not found");
        return user.roles.map((role) => [2, role]);
      },
      (user, name) => user === name,
    ),
    read(
      "RoleGet",
      (name) => {
        const permissions = machine.auth.roles.get(name);
        if (permissions === undefined) throw etcdError("role name not found");
        return (name === ROOT ? [EVERYTHING] : permissions).map((each) => [2, encodePermission(each)]);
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

function sortedNames(named: ReadonlyMap<ByteString, unknown>): readonly Field[] {
  return [...named.keys()].toSorted().map((name) => [2, name]);
}

function decodeFields(cursor: MessageCursor): Fields {
  const fields: [ByteString, ByteString, ByteString, ByteString] = ["", "", "", ""];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === bytesTag(1)) fields[0] = cursor.byteString();
    else if (tag === bytesTag(2)) fields[1] = cursor.byteString();
    else if (tag === bytesTag(3)) fields[2] = cursor.byteString();
    else if (tag === bytesTag(4)) fields[3] = cursor.byteString();
    else cursor.skip(tag & 7);
  }
  const [name] = fields;
  if (name.length > MAX_NAME_BYTES) throw invalid(`a name has more than ${MAX_NAME_BYTES} bytes`);
  if (textOf(name) === null) throw invalid("a name is not valid UTF-8");
  return fields;
}

function isFirstTrue(cursor: MessageCursor): boolean {
  return cursor.find(integerTag(1)) && cursor.integer() !== 0;
}

/** What the role root may do. */
const EVERYTHING: Permission = { range: { start: "", end: null }, access: "readWrite" };

function decodePermission(cursor: MessageCursor): Permission {
  let [accessAt, key, rangeEnd] = [0, "", ""];
  for (let tag = cursor.nextTag(); tag !== null; tag = cursor.nextTag()) {
    if (tag === integerTag(1)) accessAt = cursor.integer();
    else if (tag === bytesTag(2)) key = cursor.byteString();
    else if (tag === bytesTag(3)) rangeEnd = cursor.byteString();
    else cursor.skip(tag & 7);
  }
  const access = ACCESS[accessAt];
  if (access === undefined) throw invalid("unknown type of permission");
  return { range: rangeOf(key, rangeEnd), access };
}
