/**
 * The workload that tests permissions and limits. A root client enables authentication and keeps changing permissions
 * and limits. Meanwhile other clients, called tenants, log in and make calls of every kind.
 */
import type { AuthChange } from "../../../../engine/kv/auth/auth-change.ts";
import { ACCESS_TYPES } from "../../../../engine/kv/auth/permission.ts";
import { isEmptyRange, prefixKeyRange, type KeyRange } from "../../../../engine/kv/key-range.ts";
import { range, type SimCluster } from "../../cluster.ts";
import { checkAuthQuery } from "../administrator.ts";
import { queryElectionLeader, runLockContender } from "../contender.ts";
import { DirectToServerClient } from "../direct-client.ts";
import { etcdRequest, type SimEtcdRequest } from "../etcd-messages.ts";
import { queryHistoryOrPrefixSizes } from "../history-calls.ts";
import { sendAndCheckOperation, sendAndCheckWrite } from "../checked-calls.ts";
import {
  grantWithAutoId,
  listLeases,
  renewLeaseAndCheck,
  queryLeaseTtlAndCheck,
} from "../leases/leaseholder.ts";
import { etcdRequestForAuthChange } from "../auth-messages.ts";
import { RandomOperations } from "../random-operations.ts";
import { sendRandomRead, sendRandomWrite } from "../range-client.ts";
import {
  checkBurstIsRateLimited,
  changeRandomLimit,
  fetchAndCheckLimits,
  checkReadBytesLimit,
} from "./limit-calls.ts";
import { checkStreamAuthorization } from "./streams.ts";
import { Tenant } from "./tenant.ts";
import type { SimEndpoint } from "../etcd-call.ts";

/** The factor by which root's pauses are longer than a tenant's. */
const ROOT_THINK_TIME_FACTOR = 2;
const USERS = ["ann", "bob"] as const;
/** Initially, the user "ann" has the role "ann", and "bob" has the role "bob". */
const ROLES = [...USERS, "reader"] as const;
const WIDE_RANGES: readonly [KeyRange, ...KeyRange[]] = [
  prefixKeyRange("r/"),
  { start: "\0", end: null },
  { start: "queue/", end: "r/b" },
];

const UNKNOWN_MEMBER = 999;
/** Requests that have no effect on the data. They are sent only to check the server's authorization decision. */
const NO_OP_REQUESTS_TO_TEST_AUTH: readonly [SimEtcdRequest, ...SimEtcdRequest[]] = [
  etcdRequest("Cluster/MemberList"),
  etcdRequest("Maintenance/MoveLeader", [1, UNKNOWN_MEMBER]),
  etcdRequest("Maintenance/Alarm", [1, 2], [2, UNKNOWN_MEMBER], [3, 1]),
  ...["Remove", "Promote", "Update"].map((name) => etcdRequest(`Cluster/Member${name}`, [1, UNKNOWN_MEMBER])),
  ...["Alarm", "Status", "Hash", "HashKV", "Defragment"].map((name) => etcdRequest(`Maintenance/${name}`)),
];

export function startTenants(
  cluster: SimCluster,
  maxPauseUs: number = 300_000,
  endpoints?: readonly SimEndpoint[],
): readonly DirectToServerClient[] {
  const { settings, fail } = cluster;
  if (settings.tenants === 0) return [];
  const root = new DirectToServerClient("root", cluster, endpoints);
  runRootUser(root, ROOT_THINK_TIME_FACTOR * maxPauseUs).catch(fail);
  const tenants = range(settings.tenants).map((id) => new Tenant(`tenant ${id}`, cluster, endpoints));
  for (const tenant of tenants) {
    runTenant(tenant, maxPauseUs).catch(fail);
    if (cluster.random.chance(0.3)) runLockContender(tenant).catch(fail);
  }
  return [root, ...tenants];
}

async function runRootUser(root: DirectToServerClient, maxPauseUs: number): Promise<void> {
  const { cluster } = root;
  const { random, fail } = cluster;
  while (await root.sleep(random.int(1, maxPauseUs))) {
    for (const change of authChangesStillNeeded(cluster))
      sendAndCheckWrite(root, { kind: "auth", change }).catch(fail);
    if (random.chance(0.6))
      sendAndCheckWrite(root, { kind: "auth", change: randomAuthChange(cluster) }).catch(fail);
    if (random.chance(0.03)) replaceTokenKey(root).catch(fail);
    (random.chance(0.4)
      ? changeRandomLimit(root, random.pick(USERS))
      : random.pick([fetchAndCheckLimits, fetchAndCheckLimits, checkReadBytesLimit])(root)
    ).catch(fail);
  }
}

/** The answer has no content. The calls of tenants show whether the old tokens have ended. */
async function replaceTokenKey(root: DirectToServerClient): Promise<void> {
  const change = { kind: "replaceTokenKey", tokenKey: "" } as const;
  await root.call(etcdRequestForAuthChange(change), { kind: "auth", change });
}

/**
 * Yields the auth changes that the setup still needs: creating users and roles, granting permissions, and enabling
 * authentication.
 */
function* authChangesStillNeeded({ random, checks }: SimCluster): Generator<AuthChange> {
  const { isEnabled, rolesByUser, permissionsByRole } =
    checks.stateMachineChecker.model.currentState.authState;
  for (const user of ["root", ...USERS]) {
    if (!rolesByUser.has(user)) yield { kind: "addUser", user, passwordHash: `${random.int(1, 2 ** 30)}` };
    else if (!rolesByUser.get(user)?.has(user)) yield { kind: "grantRole", user, role: user };
  }
  for (const role of USERS) {
    if (!permissionsByRole.has(role)) yield { kind: "addRole", role };
    if (permissionsByRole.get(role)?.size === 0)
      yield { kind: "grantPermission", role, range: random.pick(WIDE_RANGES), access: "readWrite" };
  }
  if (!isEnabled && rolesByUser.has("root")) yield { kind: "enable", tokenKey: "" };
}

function randomAuthChange(cluster: SimCluster): AuthChange {
  const { random, checks } = cluster;
  const [user, role] = [random.pick(USERS), random.pick(USERS)];
  const held =
    checks.stateMachineChecker.model.currentState.authState.permissionsByRole.get(role)?.values() ?? [];
  const keys = random.pick([
    new RandomOperations(cluster).randomKeyRange(),
    ...held.map((each) => each.range),
  ]);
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
      () => renewLeaseAndCheck(tenant, anyLease()),
      () => queryLeaseTtlAndCheck(tenant, anyLease()),
      () => listLeases(tenant),
      () => sendAndCheckWrite(tenant, { kind: "revokeLease", lease: anyLease() }),
      () => sendAndCheckWrite(tenant, { kind: "compact", revision: operations.randomRevision() }),
      () => sendAndCheckWrite(tenant, { kind: "auth", change: randomAuthChange(cluster) }),
      () => checkAuthQuery(tenant, random.pick(USERS)),
      () => changeRandomLimit(tenant, random.pick(USERS)),
      () => fetchAndCheckLimits(tenant),
      () => queryElectionLeader(tenant),
      () => tenant.call(etcdRequest("raft.KeyValueStore/Get", [1, random.pick(["k1", "r/a", "r/b"])]), {}),
    ])();
  const calls = [
    rare,
    rare,
    rare,
    () => sendRandomRead(tenant, operations),
    () => sendRandomWrite(tenant, operations),
    () => sendAndCheckOperation(tenant, operations.randomPut()),
    () => queryHistoryOrPrefixSizes(tenant, () => tenant.loginSession?.user ?? ""),
    () => tenant.call(random.pick(NO_OP_REQUESTS_TO_TEST_AUTH), {}),
    async () =>
      random.chance(0.5)
        ? checkBurstIsRateLimited(tenant)
        : checkStreamAuthorization(tenant, random.chance(0.2) ? null : operations.randomKeyRange()),
  ] as const;
  // Do not await the calls, so that a lost message does not stall the tenant until its timeout.
  while (await tenant.sleep(random.int(1, maxPauseUs))) {
    const logsIn = random.chance(tenant.needsLogin ? 0.6 : 0.04);
    (logsIn ? changeCredentialsRandomly(tenant) : random.pick(calls)()).catch(cluster.fail);
  }
}

/**
 * Changes the client's credentials at random. Usually it logs in with the correct password. Sometimes it tries an old
 * password, discards its token, or corrupts the token's signature.
 */
async function changeCredentialsRandomly(tenant: Tenant): Promise<void> {
  const { model, loginSession } = tenant;
  const { random } = tenant.cluster;
  const user = random.pick([...USERS, ...USERS, ...USERS, "root"]);
  const { passwords } = random.chance(0.9)
    ? model.currentState.authState
    : random.pick([model.currentState.authState, ...model.authStateHistory]);
  if (loginSession === null || random.chance(0.85)) return tenant.logIn(user, passwords.get(user) ?? "wrong");
  tenant.loginSession = random.pick([
    null,
    { ...loginSession, tokenEpoch: -1, token: `${loginSession.token.slice(0, -1)}!` },
  ]);
}
