import type { AuthChange } from "../../../engine/kv/auth/auth-change.ts";
import { ACCESS_TYPES } from "../../../engine/kv/auth/permission.ts";
import { keysWithPrefix } from "../../../engine/kv/key-range.ts";
import { GrpcError } from "../../../net/grpc/status.ts";
import { check } from "../../checks/violation.ts";
import { NOSPACE } from "../../model/store-model.ts";
import { ROLE_NOT_FOUND, USER_NOT_FOUND, type ModelAuthState } from "../../model/users.ts";
import type { DirectClient } from "./direct-client.ts";
import { predictableErrorMessage } from "./etcd-call.ts";
import { ProtoFields, request } from "./etcd-messages.ts";
import { checkedWrite } from "./checked-calls.ts";

const MAX_PAUSE_US = 400_000;
/**
 * The probability of raising the NOSPACE alarm after each auth change. It is low because the alarm blocks all other
 * clients' puts.
 */
const ALARM_CHANCE = 0.1;
/**
 * A member id that no server has. It distinguishes this client's alarm from the alarms that servers raise when their
 * disks fill up.
 */
const FAKE_ALARM_MEMBER_ID = 1000;
/** The values of etcd's AlarmAction. */
const [LIST, ACTIVATE, DEACTIVATE] = [0, 1, 2];

/**
 * Changes and reads users and roles at random. It uses so few names that many changes are refused. Also raises and
 * clears the NOSPACE alarm.
 */
export async function runAuthAdministrator(client: DirectClient): Promise<void> {
  const { random, checks } = client.cluster;
  while (await client.sleep(random.int(1, MAX_PAUSE_US))) {
    const [user, role] = [random.pick(["root", "root", "ann"]), random.pick(["root", "reader"])];
    const range = keysWithPrefix(random.pick(["a", "b"]));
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
    await Promise.all([checkedWrite(client, { kind: "auth", change }), checkAuthQuery(client, user)]);
    if (random.chance(ALARM_CHANCE)) await callAlarm(client, ACTIVATE);
    if (checks.stateMachine.model.noSpaceAlarmMembers.size === 0) continue;
    await callAlarm(client, LIST);
    await callAlarm(client, DEACTIVATE);
  }
}

interface AuthQuery {
  readonly method: string;
  readonly name: string;
  readonly parseResponse: (response: ProtoFields) => readonly unknown[];
  readonly expectedResult: (state: ModelAuthState) => Iterable<unknown>;
}

const namesInResponse = (response: ProtoFields): readonly string[] => response.repeatedBytes(2);

export async function checkAuthQuery(client: DirectClient, user: string): Promise<void> {
  const { random, checks } = client.cluster;
  const { method, name, parseResponse, expectedResult } = random.pick<AuthQuery>([
    {
      method: "AuthStatus",
      name: "",
      parseResponse: (status) => [status.integer(2) === 1],
      expectedResult: (state) => [state.isEnabled],
    },
    {
      method: "UserList",
      name: "",
      parseResponse: namesInResponse,
      expectedResult: ({ users }) => users.keys(),
    },
    {
      method: "RoleList",
      name: "",
      parseResponse: namesInResponse,
      expectedResult: ({ roles }) => roles.keys(),
    },
    {
      method: "UserGet",
      name: user,
      parseResponse: namesInResponse,
      expectedResult: ({ users }) => users.get(user) ?? [USER_NOT_FOUND],
    },
    {
      method: "RoleGet",
      name: "reader",
      parseResponse: (role) =>
        role.messages(2).map((permission) => [permission.bytes(2), ACCESS_TYPES[permission.integer(1)]]),
      expectedResult: ({ roles }) =>
        roles
          .get("reader")
          ?.values()
          .map(({ range, access }) => [range.start, access]) ?? [ROLE_NOT_FOUND],
    },
  ]);
  const { authStateHistory } = checks.stateMachine.model;
  const first = authStateHistory.length - 1;
  const answer = await client.call(request(`Auth/${method}`, [1, name]), { name });
  const text =
    answer instanceof GrpcError ? predictableErrorMessage(answer) : answer && parseResponse(answer).join();
  const possible = authStateHistory
    .slice(first)
    .map((state) => [...expectedResult(state)].map(String).toSorted().join());
  check("Users", text === null || possible.includes(text), () => {
    return `${method} ${name} gets "${text}" instead of "${possible.at(-1)}"`;
  });
}

async function callAlarm(client: DirectClient, action: number): Promise<void> {
  const { noSpaceAlarmMembers, entries } = client.cluster.checks.stateMachine.model;
  const first = entries.length;
  const answer = await client.call(
    request("Maintenance/Alarm", [1, action], [2, FAKE_ALARM_MEMBER_ID], [3, NOSPACE]),
    { action },
  );
  if (!(answer instanceof ProtoFields)) return;
  const isListed = answer.messages(2).some((each) => each.integer(1) === FAKE_ALARM_MEMBER_ID);
  const hasChanged = entries.slice(first).some(({ command }) => command.kind === "clusterInfo");
  // Skip the check if disks can fill up: a server with a full disk lists alarms from its local state, which may be
  // stale.
  if (action === LIST && client.cluster.settings.faults.includes("diskFull")) return;
  const isActive = action === LIST ? isListed : action === ACTIVATE;
  check("Alarms", isActive === noSpaceAlarmMembers.size > 0 || hasChanged, () => {
    return `the alarm is said to be ${isActive ? "active" : "inactive"}, which it never was during the call`;
  });
}
