import { MAX_SUPPORTED_CLUSTER_VERSION } from "../../../engine/kv/cluster-version.ts";
import { ProtoFields } from "../../../base/protobuf/proto-fields.ts";
import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";
import { ACCESS_TYPES } from "../../../engine/kv/auth/permission.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { NOSPACE_ALARM } from "../../model/store-model.ts";
import { ROLE_NOT_FOUND, USER_NOT_FOUND, type ModelAuthState } from "../../model/users.ts";
import type { DirectToServerClient } from "./direct-client.ts";
import { etcdRequestForAuthChange } from "./auth-messages.ts";
import { errorMessageUnlessFaultInduced } from "./etcd-call.ts";
import { etcdRequest } from "./etcd-messages.ts";
import { sendAndCheckWrite } from "./checked-calls.ts";

const MAX_THINK_TIME_US = 400_000;
/**
 * The probability of raising the NOSPACE alarm after each auth change. It is low because the alarm blocks all other
 * clients' puts.
 */
const NOSPACE_ALARM_CHANCE = 0.1;
/**
 * A member id that no server has. It distinguishes this client's alarm from the alarms that servers raise when their
 * disks fill up.
 */
const FAKE_ALARM_MEMBER_ID = 1000;
/** One in so many auth changes is followed by a change of the revoked certificates. */
const REVOCATION_ODDS = 5;
/** The values of etcd's AlarmAction. */
const [LIST, ACTIVATE, DEACTIVATE] = [0, 1, 2];

/**
 * Changes and reads users and roles at random. It uses so few names that many changes are refused. Also raises and
 * clears the NOSPACE alarm.
 */
export async function runAuthAdministrator(client: DirectToServerClient): Promise<void> {
  const { random, checks } = client.cluster;
  while (await client.sleep(random.int(1, MAX_THINK_TIME_US))) {
    const [user, role] = [random.pick(["root", "root", "ann"]), random.pick(["root", "reader"])];
    const range = prefixKeyRange(random.pick(["a", "b"]));
    const secret = `${random.int(1, 2 ** 30)}`;
    const change = random.pick<AuthChange>([
      { kind: "addUser", user, passwordHash: secret },
      { kind: "setPassword", user, passwordHash: random.chance(0.5) ? secret : null },
      { kind: "deleteUser", user },
      { kind: "grantRole", user, role },
      { kind: "grantRole", user: "root", role: "root" },
      { kind: "revokeRole", user, role },
      { kind: "addRole", role },
      { kind: "deleteRole", role },
      { kind: "grantPermission", role, range, access: random.pick(ACCESS_TYPES) },
      { kind: "revokePermission", role, range },
      { kind: "enable", tokenKey: secret },
      { kind: "disable" },
    ]);
    await Promise.all([sendAndCheckWrite(client, { kind: "auth", change }), checkAuthQuery(client, user)]);
    // The bits of the secret choose the change.
    if (Number(secret) % REVOCATION_ODDS === 0) await changeAndCheckRevocations(client, Number(secret), user);
    if (random.chance(NOSPACE_ALARM_CHANCE)) await sendAndCheckAlarmRequest(client, ACTIVATE);
    if (checks.stateMachineChecker.model.noSpaceAlarmMembers.size === 0) continue;
    await sendAndCheckAlarmRequest(client, LIST);
    await sendAndCheckAlarmRequest(client, DEACTIVATE);
  }
}

/** Repeats "raftkv upgrade finish" until it succeeds. */
export async function runUpgradeFinisher(client: DirectToServerClient): Promise<void> {
  const { random, checks } = client.cluster;
  while (await client.sleep(random.int(1, MAX_THINK_TIME_US))) {
    const answer = await client.call(etcdRequest("raft.Upgrades/FinishUpgrade"), {});
    if (!(answer instanceof ProtoFields)) continue;
    const { clusterVersion: version } = checks.stateMachineChecker.model;
    const isTrue = version === MAX_SUPPORTED_CLUSTER_VERSION && answer.integerField(1) === version;
    return check("Upgrades wait", isTrue, () => `FinishUpgrade succeeds at cluster version ${version}`);
  }
}

/** Revokes a certificate or a name, or takes that back, and compares the list with the model. The simulator has no TLS. */
async function changeAndCheckRevocations(
  client: DirectToServerClient,
  bits: number,
  name: string,
): Promise<void> {
  const { authStateHistory } = client.cluster.checks.stateMachineChecker.model;
  const revocation = { id: bits & 1 ? "*" : "c".repeat(20), name, revokedAtMs: 0, expiresAtMs: 0 };
  const change: AuthChange = { kind: bits & 6 ? "revokeCertificate" : "unrevokeCertificate", revocation };
  await client.call(etcdRequestForAuthChange(change), change);
  const first = authStateHistory.length - 1;
  const answer = await client.call(etcdRequest("raft.Certificates/ListRevocations"), {});
  if (!(answer instanceof ProtoFields)) return;
  const listed = answer
    .repeatedMessageField(1)
    .map((each) => [each.byteStringField(1) || `*${each.byteStringField(2)}`, each.integerField(3)].join())
    .toSorted()
    .join();
  const possible = authStateHistory
    .slice(first)
    .map(({ revocations }) => Array.from(revocations, String).toSorted().join());
  check(
    "Users",
    possible.includes(listed),
    () => `ListRevocations gets "${listed}" instead of "${possible.at(-1)}"`,
  );
}

interface AuthQuery {
  readonly method: string;
  readonly userOrRoleName: string;
  readonly parseResponse: (response: ProtoFields) => readonly unknown[];
  readonly expectedResult: (state: ModelAuthState) => Iterable<unknown>;
}

const parseUserOrRoleNames = (response: ProtoFields): readonly string[] =>
  response.repeatedByteStringField(2);

export async function checkAuthQuery(client: DirectToServerClient, user: string): Promise<void> {
  const { random, checks } = client.cluster;
  const { method, userOrRoleName, parseResponse, expectedResult } = random.pick<AuthQuery>([
    {
      method: "AuthStatus",
      userOrRoleName: "",
      parseResponse: (status) => [status.integerField(2) === 1],
      expectedResult: (state) => [state.isEnabled],
    },
    {
      method: "UserList",
      userOrRoleName: "",
      parseResponse: parseUserOrRoleNames,
      expectedResult: ({ rolesByUser }) => rolesByUser.keys(),
    },
    {
      method: "RoleList",
      userOrRoleName: "",
      parseResponse: parseUserOrRoleNames,
      expectedResult: ({ permissionsByRole }) => permissionsByRole.keys(),
    },
    {
      method: "UserGet",
      userOrRoleName: user,
      parseResponse: parseUserOrRoleNames,
      expectedResult: ({ rolesByUser }) => rolesByUser.get(user) ?? [USER_NOT_FOUND],
    },
    {
      method: "RoleGet",
      userOrRoleName: "reader",
      parseResponse: (role) =>
        role
          .repeatedMessageField(2)
          .map((permission) => [permission.byteStringField(2), ACCESS_TYPES[permission.integerField(1)]]),
      expectedResult: ({ permissionsByRole }) =>
        permissionsByRole
          .get("reader")
          ?.values()
          .map(({ range, access }) => [range.start, access]) ?? [ROLE_NOT_FOUND],
    },
  ]);
  const { authStateHistory } = checks.stateMachineChecker.model;
  const first = authStateHistory.length - 1;
  const answer = await client.call(etcdRequest(`Auth/${method}`, [1, userOrRoleName]), {
    name: userOrRoleName,
  });
  const text =
    answer instanceof GrpcError
      ? errorMessageUnlessFaultInduced(answer)
      : answer && parseResponse(answer).join();
  const possible = authStateHistory
    .slice(first)
    .map((state) => [...expectedResult(state)].map(String).toSorted().join());
  check("Users", text === null || possible.includes(text), () => {
    return `${method} ${userOrRoleName} gets "${text}" instead of "${possible.at(-1)}"`;
  });
}

async function sendAndCheckAlarmRequest(client: DirectToServerClient, action: number): Promise<void> {
  const { noSpaceAlarmMembers, appliedEntries } = client.cluster.checks.stateMachineChecker.model;
  const first = appliedEntries.length;
  const answer = await client.call(
    etcdRequest("Maintenance/Alarm", [1, action], [2, FAKE_ALARM_MEMBER_ID], [3, NOSPACE_ALARM]),
    { action },
  );
  if (!(answer instanceof ProtoFields)) return;
  const isListed = answer
    .repeatedMessageField(2)
    .some((each) => each.integerField(1) === FAKE_ALARM_MEMBER_ID);
  const hasChanged = appliedEntries.slice(first).some(({ command }) => command.kind === "clusterInfo");
  // Skip the check if disks can fill up: a server with a full disk lists alarms from its local state, which may be
  // stale.
  if (action === LIST && client.cluster.settings.faults.includes("diskFull")) return;
  const isActive = action === LIST ? isListed : action === ACTIVATE;
  check("Alarms", isActive === noSpaceAlarmMembers.size > 0 || hasChanged, () => {
    return `the alarm is said to be ${isActive ? "active" : "inactive"}, which it never was during the call`;
  });
}
