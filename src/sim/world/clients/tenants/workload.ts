/**
 * The workload that tests permissions and limits. A root client enables authentication and keeps changing permissions
 * and limits. Meanwhile other clients, called tenants, log in and make calls of every kind.
 */
import type { AuthChange } from "../../../../engine/kv/auth/auth-change.ts";
import { ACCESS_TYPES } from "../../../../engine/kv/auth/permission.ts";
import { isEmptyRange, keysWithPrefix, type KeyRange } from "../../../../engine/kv/key-range.ts";
import { range, type SimCluster } from "../../cluster.ts";
import { checkAuthQuery } from "../administrator.ts";
import { queryElectionLeader, runLockContender } from "../contender.ts";
import { DirectClient } from "../direct-client.ts";
import { request, type SimEtcdRequest } from "../etcd-messages.ts";
import { queryHistoryOrSizes } from "../history-calls.ts";
import { checkedOperation, checkedWrite } from "../checked-calls.ts";
import { grantWithAutoId, listLeases, checkedLeaseRenewal, checkedLeaseTimeToLive } from "../leaseholder.ts";
import { RandomOperations } from "../random-operations.ts";
import { sendRandomRead, sendRandomWrite } from "../range-client.ts";
import { sendBurst, changeLimit, listLimits, checkReadBytesLimit } from "./limit-calls.ts";
import { checkStreamAuthorization } from "./streams.ts";
import { Tenant } from "./tenant.ts";
import type { SimServer } from "../../server.ts";

/** The factor by which root's pauses are longer than a tenant's. */
const ROOT_PAUSE_FACTOR = 2;
const USERS = ["ann", "bob"] as const;
/** Each user begins with the role of the same name. */
const ROLES = [...USERS, "reader"] as const;
const WIDE_RANGES: readonly [KeyRange, ...KeyRange[]] = [
  keysWithPrefix("r/"),
  { start: "\0", end: null },
  { start: "queue/", end: "r/b" },
];

const UNKNOWN_MEMBER = 999;
/** Requests that have no effect on the data. They are sent only to check the server's authorization decision. */
const AUTH_CHECK_REQUESTS: readonly [SimEtcdRequest, ...SimEtcdRequest[]] = [
  request("Cluster/MemberList"),
  request("Maintenance/MoveLeader", [1, UNKNOWN_MEMBER]),
  request("Maintenance/Alarm", [1, 2], [2, UNKNOWN_MEMBER], [3, 1]),
  ...["Remove", "Promote", "Update"].map((name) => request(`Cluster/Member${name}`, [1, UNKNOWN_MEMBER])),
  ...["Alarm", "Status", "Hash", "HashKV", "Defragment"].map((name) => request(`Maintenance/${name}`)),
];

export function startTenants(
  cluster: SimCluster,
  maxPauseUs: number = 300_000,
  servers: readonly SimServer[] = cluster.servers,
): readonly DirectClient[] {
  const { settings, fail } = cluster;
  if (settings.tenants === 0) return [];
  const root = new DirectClient("root", cluster, servers);
  runRootUser(root, ROOT_PAUSE_FACTOR * maxPauseUs).catch(fail);
  const tenants = range(settings.tenants).map((id) => new Tenant(`tenant ${id}`, cluster, servers));
  for (const tenant of tenants) {
    runTenant(tenant, maxPauseUs).catch(fail);
    if (cluster.random.chance(0.3)) runLockContender(tenant).catch(fail);
  }
  return [root, ...tenants];
}

async function runRootUser(root: DirectClient, maxPauseUs: number): Promise<void> {
  const { cluster } = root;
  const { random, fail } = cluster;
  while (await root.sleep(random.int(1, maxPauseUs))) {
    for (const change of remainingAuthSetup(cluster))
      checkedWrite(root, { kind: "auth", change }).catch(fail);
    if (random.chance(0.6))
      checkedWrite(root, { kind: "auth", change: randomAuthChange(cluster) }).catch(fail);
    (random.chance(0.4)
      ? changeLimit(root, random.pick(USERS))
      : random.pick([listLimits, listLimits, checkReadBytesLimit])(root)
    ).catch(fail);
  }
}

/**
 * Yields the auth changes that the setup still needs: creating users and roles, granting permissions, and enabling
 * authentication.
 */
function* remainingAuthSetup({ random, checks }: SimCluster): Generator<AuthChange> {
  const { isEnabled, users, roles } = checks.stateMachine.model.currentState.users;
  for (const user of ["root", ...USERS]) {
    if (!users.has(user)) yield { kind: "addUser", user, passwordHash: `${random.int(1, 2 ** 30)}` };
    else if (!users.get(user)?.has(user)) yield { kind: "grantRole", user, role: user };
  }
  for (const role of USERS) {
    if (!roles.has(role)) yield { kind: "addRole", role };
    if (roles.get(role)?.size === 0)
      yield { kind: "grantPermission", role, range: random.pick(WIDE_RANGES), access: "readWrite" };
  }
  if (!isEnabled && users.has("root")) yield { kind: "enable", tokenKey: "" };
}

function randomAuthChange(cluster: SimCluster): AuthChange {
  const { random, checks } = cluster;
  const [user, role] = [random.pick(USERS), random.pick(USERS)];
  const held = checks.stateMachine.model.currentState.users.roles.get(role)?.values() ?? [];
  const keys = random.pick([new RandomOperations(cluster).anyRange(), ...held.map((each) => each.range)]);
  if (random.chance(0.7) && !isEmptyRange(keys)) {
    return random.chance(0.3)
      ? { kind: "revokePermission", role, range: keys }
      : { kind: "grantPermission", role, range: keys, access: random.pick(ACCESS_TYPES) };
  }
  return random.pick<AuthChange>([
    { kind: "setPassword", user, passwordHash: `${random.int(1, 2 ** 30)}` },
    { kind: "grantRole", user, role: random.pick(ROLES) },
    { kind: "revokeRole", user, role },
    { kind: "deleteUser", user },
    { kind: "deleteRole", role },
    { kind: "disable" },
  ]);
}

async function runTenant(tenant: Tenant, maxPauseUs: number): Promise<void> {
  const { cluster, model } = tenant;
  const { random, settings } = cluster;
  const operations = new RandomOperations(cluster);
  const anyLease = (): bigint => random.shuffle([...model.leases.keys()])[0] ?? 999n;
  const rare = (): Promise<unknown> =>
    random.pick<() => Promise<unknown>>([
      () => grantWithAutoId(tenant, 3 * settings.leaseSpeed),
      () => checkedLeaseRenewal(tenant, anyLease()),
      () => checkedLeaseTimeToLive(tenant, anyLease()),
      () => listLeases(tenant),
      () => checkedWrite(tenant, { kind: "revokeLease", lease: anyLease() }),
      () => checkedWrite(tenant, { kind: "compact", revision: operations.revision() }),
      () => checkedWrite(tenant, { kind: "auth", change: randomAuthChange(cluster) }),
      () => checkAuthQuery(tenant, random.pick(USERS)),
      () => changeLimit(tenant, random.pick(USERS)),
      () => listLimits(tenant),
      () => queryElectionLeader(tenant),
      () => tenant.call(request("raft.KeyValueStore/Get", [1, random.pick(["k1", "r/a", "r/b"])]), {}),
    ])();
  const calls = [
    rare,
    rare,
    rare,
    () => sendRandomRead(tenant, operations),
    () => sendRandomWrite(tenant, operations),
    () => checkedOperation(tenant, operations.put()),
    () => queryHistoryOrSizes(tenant, () => tenant.session?.user ?? ""),
    () => tenant.call(random.pick(AUTH_CHECK_REQUESTS), {}),
    async () =>
      random.chance(0.5)
        ? sendBurst(tenant)
        : checkStreamAuthorization(tenant, random.chance(0.2) ? null : operations.anyRange()),
  ] as const;
  // Do not await the calls, so that a lost message does not stall the tenant until its timeout.
  while (await tenant.sleep(random.int(1, maxPauseUs))) {
    const logsIn = random.chance(tenant.needsLogin ? 0.6 : 0.04);
    (logsIn ? changeLogin(tenant) : random.pick(calls)()).catch(cluster.fail);
  }
}

/**
 * Changes the client's credentials at random. Usually it logs in with the correct password. Sometimes it tries an old
 * password, discards its token, or corrupts the token's signature.
 */
async function changeLogin(tenant: Tenant): Promise<void> {
  const { model, session } = tenant;
  const { random } = tenant.cluster;
  const user = random.pick([...USERS, ...USERS, ...USERS, "root"]);
  const { passwords } = random.chance(0.9)
    ? model.currentState.users
    : random.pick([model.currentState.users, ...model.authStateHistory]);
  if (session === null || random.chance(0.85)) return tenant.logIn(user, passwords.get(user) ?? "wrong");
  tenant.session = random.pick([null, { ...session, epoch: -1, token: `${session.token.slice(0, -1)}!` }]);
}
