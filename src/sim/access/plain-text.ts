/**
 * Members that take plain text from other machines, and a stranger who calls their peer ports (rule B15). The cluster
 * grows from one member and shrinks again, and authentication is enabled at some point, or never. At each stage:
 *
 *   the stranger's call   must be refused if                             and otherwise
 *   a read or a write     it lacks a login, or only loopback may call    must be served
 *   a member's RPC        a secret is demanded, or the member is alone   is not tried: members without a secret
 *                         and refuses the stranger's reads               look like strangers, and must work together
 */
import type { SecretProverAndVerifier } from "../../auth/cluster-secret.ts";
import { Authenticator } from "../../auth/identity.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { Dialer } from "../../net/dialer.ts";
import { methodPathsWhere, RPC } from "../../net/methods.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { services } from "../../net/wire/definition.ts";
import type { ClientPort } from "../../server/options.ts";
import { auditQuietSite } from "../checks/quiet/quiet-site.ts";
import { check } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import type { SimMachine } from "../lifecycle/machine.ts";
import { ClusterSite } from "../lifecycle/site.ts";
import { PHASE_EVENT_SUBJECT } from "../trace.ts";
import { etcdRequest } from "../world/clients/etcd-messages.ts";
import { SimDialer } from "../world/os/sim-dialer.ts";
import { STUB_CLUSTER_SECRET } from "../world/os/system.ts";

const MEMBER_COUNT = 3;
const CLIENT_PORT = 2379;
const CALL_TIMEOUT_MS = 1000;
const MEMBER_RPC_PATHS = methodPathsWhere(({ requiredPrivilege }) => requiredPrivilege === "raft");
/** Servers that are not in the member list make these calls, so even a member that is alone expects them. */
const PATHS_OF_UNLISTED_SERVERS: ReadonlySet<string> = new Set([
  RPC.KeyValueStore.ReadIndex.path,
  RPC.KeyValueStore.Claim.path,
]);
const STRANGERS_CALLS = [
  etcdRequest("KV/Range", [1, "key"]),
  etcdRequest("KV/Put", [1, "key"], [2, "stranger"]),
];

/** A generated secret proves nothing to another machine. The operator keeps its proof, as if it called on the member's own. */
const GENERATED_SECRET: SecretProverAndVerifier = { ...STUB_CLUSTER_SECRET, proofFor: () => null };

interface AccessFlags {
  /** "optional" is --secret with --secret-optional. */
  readonly secret: "none" | "given" | "optional";
  readonly clientPort: "none" | "open" | "loopback";
}

export async function callPlainTextMembersAsStranger(environment: SimEnvironment): Promise<void> {
  const { random, settings, faultCounter, recordTraceEvent, fail } = environment;
  if (settings.lifecycle?.includes("plainText") !== true) return;
  const flags: AccessFlags = {
    secret: random.pick(["none", "none", "given", "optional"]),
    clientPort: random.pick(["none", "open", "loopback"]),
  };
  faultCounter.increment("plainText");
  recordTraceEvent({
    subject: PHASE_EVENT_SUBJECT,
    what: "a stranger calls members that take plain text",
    detail: flags,
  });
  const site = new ClusterSite(environment, MEMBER_COUNT);
  for (const machine of site.machines) applyFlags(machine, flags);
  await site.clock.run(() => growAndShrink(site, flags)).catch(fail);
  site.close();
}

function applyFlags(machine: SimMachine, { secret, clientPort }: AccessFlags): void {
  const host = clientPort === "loopback" ? "127.0.0.1" : "0.0.0.0";
  const port: ClientPort = { hosts: [host], port: CLIENT_PORT, tls: null, serves: "all" };
  machine.optionOverrides = {
    allowsRemotePlaintext: true,
    clusterSecretPath: secret === "none" ? null : "/secret",
    isSecretOptional: secret === "optional",
    clientPorts: clientPort === "none" ? [] : [port],
  };
  if (secret !== "none") return;
  const secretFileOperations = { open: () => GENERATED_SECRET, create: () => {}, copy: () => {} };
  machine.serverDependencyOverrides = { secretFileOperations };
}

async function growAndShrink(site: ClusterSite, flags: AccessFlags): Promise<void> {
  const [first, ...others] = site.machines;
  const callWithAndWithoutAuth = async (members: readonly SimMachine[]): Promise<void> => {
    await callAsStranger(site, flags, members);
    if (site.isAuthEnabled || !site.environment.random.chance(0.3)) return;
    await site.enableAuthentication();
    await callAsStranger(site, flags, members);
  };
  first.flags.initialCluster = [first.address];
  first.start();
  await site.learnClusterIdFrom(first);
  await callWithAndWithoutAuth([first]);
  await site.addRemainingMembers([first]);
  await callWithAndWithoutAuth(site.machines);
  await auditQuietSite(site);
  for (const machine of others) await removeMember(site, machine);
  await callWithAndWithoutAuth([first]);
}

async function removeMember(site: ClusterSite, machine: SimMachine): Promise<void> {
  const [first] = site.machines;
  site.traceOperatorAction(`removes ${machine.host}`);
  await site.requireEventually(`${machine.host} is removed`, async () => {
    const list = await site.callEtcdApi(first, etcdRequest("Cluster/MemberList", [1, 1]));
    if (typeof list === "string") return false;
    const member = list
      .repeatedMessageField(2)
      .find((each) => each.byteStringField(3).includes(machine.address));
    if (member === undefined) return true;
    await site.callEtcdApi(first, etcdRequest("Cluster/MemberRemove", [1, member.bigIntegerField(1)]));
    return false;
  });
  machine.kill();
}

async function callAsStranger(
  site: ClusterSite,
  flags: AccessFlags,
  members: readonly SimMachine[],
): Promise<void> {
  const isAlone = members.length === 1;
  const keepsClientsOut = site.isAuthEnabled || flags.clientPort === "loopback";
  const demandsSecret = flags.secret === "given";
  const refusedRpcPaths = [...MEMBER_RPC_PATHS].filter(
    (path) => demandsSecret || (isAlone && keepsClientsOut && !PATHS_OF_UNLISTED_SERVERS.has(path)),
  );
  // The second dialer claims to be a member, without a proof.
  const { dialer, privilegedDialer } = new Authenticator(
    { dialer: new SimDialer(site.clock), clusterSecretPath: null },
    GENERATED_SECRET,
  );
  for (const machine of members) {
    await site.learnClusterIdFrom(machine);
    if (!keepsClientsOut) await requireClientCallsServed(site, machine, dialer);
    for (const each of [dialer, privilegedDialer]) {
      if (keepsClientsOut) await requireClientCallsRefused(site, machine, each);
      await requireMemberRpcsRefused(machine, each, refusedRpcPaths);
    }
  }
  const { faultCounter } = site.environment;
  faultCounter.increment(isAlone ? "strangerAlone" : "strangerInCluster");
  if (site.isAuthEnabled) faultCounter.increment("strangerWithAuth");
  if (demandsSecret) faultCounter.increment("strangerAndSecret");
  if (flags.clientPort === "loopback") faultCounter.increment("strangerAtLoopback");
}

async function requireClientCallsServed(
  site: ClusterSite,
  machine: SimMachine,
  dialer: Dialer,
): Promise<void> {
  for (const request of STRANGERS_CALLS)
    await site.requireEventually(`${machine.host} serves ${request.method} to anybody`, async () =>
      site.isFromExpectedCluster(await site.callEtcdApi(machine, request, dialer)),
    );
}

async function requireClientCallsRefused(
  site: ClusterSite,
  machine: SimMachine,
  dialer: Dialer,
): Promise<void> {
  for (const request of STRANGERS_CALLS) {
    const answer = await site.callEtcdApi(machine, request, dialer);
    check(
      "Users",
      typeof answer === "string",
      () => `${machine.host} serves ${request.method} to a stranger`,
    );
  }
}

/** The requests are empty, so an admitted call may fail, too. Only a refusal of the caller counts. */
async function requireMemberRpcsRefused(
  machine: SimMachine,
  dialer: Dialer,
  paths: readonly string[],
): Promise<void> {
  const client = new RpcClient("KeyValueStore", machine.address, dialer);
  for (const [method, { path }] of Object.entries(services.KeyValueStore)) {
    if (!paths.includes(path)) continue;
    const outcome: unknown = await client
      .call(method as "ReadFile", {}, CALL_TIMEOUT_MS)
      .catch((error: unknown) => error);
    const error = outcome instanceof RaftKvError ? outcome : null;
    check("Users", error?.code === "permissionDenied", () => {
      return `${machine.host} admits a stranger's ${method}: ${error?.message ?? "it is answered"}`;
    });
  }
  client.grpc.close();
}
