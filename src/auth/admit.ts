/**
 * Decides whether a call is served, at every port of a member or frontend, from its first listen to its exit (rule B15).
 * guard.ts gathers the inputs. The keys that a user may touch are checked later, by rights.ts.
 *
 * 1. The decision depends only on this process's settings and stage, its copy of the replicated state, and what the
 *    caller has proved.
 * 2. A member that was given a secret or a peer CA demands that proof for every call between members.
 * 3. Without a member's proof, a peer port gives no more than a client port.
 * 4. An earlier stage never allows more than a later one.
 * 5. A certificate is a member's only for a reason that its holder cannot choose (member-certificates.ts).
 * 6. A relay adds no rights: the member judges the client's own credential.
 */
import type { MethodDeclaration } from "../net/declaration.ts";
import { RPC } from "../net/methods.ts";
import { REQUIRED_PRIVILEGES } from "./call-rights.ts";

/** What the flags of a process say about access. */
export interface AccessSettings {
  /**
   * When the calls between members need a member's certificate or the cluster secret:
   * - "always": the member was given a secret or a peer CA.
   * - "withAuth": the members share one machine and a generated secret. They can differ in that secret until
   *   authentication is enabled, which checks it.
   * - "whileAlone": the members may have no way to recognise each other. A cluster of one has no such members.
   */
  readonly needsMemberProof: "always" | "withAuth" | "whileAlone";
  /** Whether only root may manage the cluster even while authentication is disabled, as with TLS and native flags. */
  readonly reservesAdminForRoot: boolean;
  /** --require-auth: clients are refused while authentication is disabled. */
  readonly requiresAuth: boolean;
}

/** "http" is a client port that serves only the JSON API. A member without a client port has only a peer port. */
export type PortKind = "peer" | "client" | "http" | "frontend";

/** How far a process has come, and what it knows of the replicated state. */
export interface Stage {
  /** "waiting": the member has no usable files yet. "starting": it has its services, and looks for its leader. */
  readonly phase: "waiting" | "starting" | "serving";
  /** Whether the member is asking its peers for the users, which it may have missed while it was down (rule B12). */
  readonly isFetchingUsers: boolean;
  /** Where the member refuses clients for a reason of its own, for example because it is leaving its cluster. */
  readonly refusesClients: "nowhere" | "atClientPorts" | "everywhere";
  readonly isAuthEnabled: boolean;
  /** Whether this member is the only one in its member list. */
  readonly isAlone: boolean;
}

/** What a caller has proved. */
export interface Caller {
  /**
   * Who makes the call, or for whom it is relayed. "unknownUser" has a valid certificate whose name is no user's.
   * "invalid" has a bad token, or claims in vain to be a member or frontend.
   */
  readonly identity: "anonymous" | "invalid" | "unknownUser" | "user" | "root" | "member";
  /**
   * Who sends the call:
   * - "member": a member or frontend, for itself.
   * - "relay": a member or frontend, for a client.
   * - "unproven": a process that claims to be either, without a proof.
   */
  readonly sender: "client" | "member" | "relay" | "unproven";
  /** Whether the client has no certificate, at a port that admits such clients only for a login. */
  readonly isStranger: boolean;
  /** Whether the connection has a trusted certificate of the kind that members have, whoever holds it. */
  readonly hasServerCertificate: boolean;
  /** Whether a client port of this process would accept the connection. True if there is no such port. */
  readonly passesClientPorts: boolean;
  readonly usesJson: boolean;
  /** Whether the call has already been held as long as it may be while the member starts. */
  readonly hasWaited: boolean;
}

export type RefusalReason =
  | "noGrpc"
  | "notMember"
  | "beingCreated"
  | "notServing"
  | "wrongPort"
  | "authRequired"
  | "authDisabled"
  | "invalidCredentials"
  | "unknownUser"
  | "needsUser"
  | "needsRoot";

export type Admission =
  | { readonly kind: "serve" }
  /** The call waits, and is judged again when the stage changes. */
  | { readonly kind: "hold" }
  | { readonly kind: "refuse"; readonly reason: RefusalReason };

const SERVE: Admission = { kind: "serve" };
const HOLD: Admission = { kind: "hold" };

/** The calls of clients that a member also makes to other members, to answer a client about the whole cluster. */
const RELAYED_BY_MEMBERS: ReadonlySet<MethodDeclaration> = new Set([
  RPC.KeyValueStore.AddMember,
  RPC.KeyValueStore.PromoteMember,
  RPC.KeyValueStore.RemoveMember,
  RPC.KeyValueStore.TransferLeadership,
  RPC.KeyValueStore.Get,
  RPC.Maintenance.HashKV,
  RPC.Maintenance.Status,
  RPC.FrontEnd.ExpiringClients,
  RPC.Backup.ForgetArchive,
  RPC.Backup.ReportArchived,
  RPC.Journal.Events,
  RPC.Limits.ListLimits,
  RPC.Load.Top,
]);

export function admit(
  settings: AccessSettings,
  port: PortKind,
  stage: Stage,
  caller: Caller,
  method: MethodDeclaration,
): Admission {
  if (port === "http" && !caller.usesJson) return refuse("noGrpc");
  if (method.requiredPrivilege === "raft")
    return port === "peer" ? checkRights(settings, stage, caller, method) : refuse("notMember");
  if (!isClientCall(method)) return SERVE;

  if (stage.phase !== "serving" && !caller.hasWaited && !isMeantForOneMember(method)) return HOLD;
  if (stage.phase === "waiting") return refuse("beingCreated");
  if (stage.refusesClients === "everywhere") return refuse("notServing");
  if (port !== "peer" && (stage.refusesClients === "atClientPorts" || lacksRequiredAuth(settings, stage)))
    return refuse("notServing");
  if (stage.isFetchingUsers) return HOLD;

  const reason = port === "peer" ? reasonToRefuseAtPeerPort(settings, stage, caller, method) : null;
  if (reason !== null) return refuse(reason);
  // A frontend leaves the rest to the member that it calls. A member may first have to apply the latest permissions.
  const checksRightsLater = port === "frontend" ? method.frontend !== undefined : method.check !== "atStart";
  return checksRightsLater ? SERVE : checkRights(settings, stage, caller, method);
}

/**
 * Checks the caller's identity against the class of the method. This is the last step of `admit`. Handlers repeat it
 * once they have the latest permissions, and whenever those change during a call.
 */
export function checkRights(
  settings: AccessSettings,
  stage: Stage,
  caller: Caller,
  method: MethodDeclaration,
): Admission {
  const { authenticated, otherwise } = REQUIRED_PRIVILEGES[method.requiredPrivilege];
  if (authenticated === "anybody") return SERVE;
  if (authenticated === "server")
    return mayActAsMember(settings, stage, caller, method) ? SERVE : refuse("notMember");
  if (!stage.isAuthEnabled) {
    if (caller.isStranger) return refuse("authDisabled");
    if (otherwise === "anybody" || !settings.reservesAdminForRoot) return SERVE;
  }
  const { identity } = caller;
  if (identity === "member" || identity === "root") return SERVE;
  if (identity === "invalid") return refuse("invalidCredentials");
  if (authenticated === "root") return refuse("needsRoot");
  if (identity === "user") return SERVE;
  return refuse(identity === "unknownUser" ? "unknownUser" : "needsUser");
}

/**
 * Returns whether a method is for clients. The others are the calls between members, and the status calls, which anybody
 * may make in every stage. The calls of a login count, because a member that does not serve would answer them wrongly.
 */
export function isClientCall(method: MethodDeclaration): boolean {
  const { requiredPrivilege, service } = method;
  if (requiredPrivilege === "open") return service === "Auth" || method === RPC.FrontEnd.WhoAmI;
  return requiredPrivilege !== "raft";
}

/** Returns whether the calls between members need a proof. `keepsCallerOut`: the caller could use no keys as it is. */
export function demandsMemberProof(
  { needsMemberProof }: AccessSettings,
  stage: Pick<Stage, "isAuthEnabled" | "isAlone">,
  keepsCallerOut: boolean,
): boolean {
  if (needsMemberProof === "always" || (needsMemberProof === "withAuth" && stage.isAuthEnabled)) return true;
  return (stage.isAuthEnabled || keepsCallerOut) && stage.isAlone;
}

function mayActAsMember(
  settings: AccessSettings,
  stage: Stage,
  caller: Caller,
  method: MethodDeclaration,
): boolean {
  // A server that joins is not in this member's list yet. It asks for the commit index, which every status shows.
  const isJoining = method === RPC.KeyValueStore.ReadIndex;
  if (isJoining && caller.hasServerCertificate && caller.sender === "unproven") return true;
  const known = isJoining ? { isAuthEnabled: stage.isAuthEnabled, isAlone: false } : stage;
  const keepsCallerOut = !caller.passesClientPorts || settings.requiresAuth;
  if (demandsMemberProof(settings, known, keepsCallerOut)) return caller.identity === "member";
  return !caller.isStranger;
}

/** Applies the rules of the client ports to a client's call at a peer port. */
function reasonToRefuseAtPeerPort(
  settings: AccessSettings,
  stage: Stage,
  caller: Caller,
  method: MethodDeclaration,
): RefusalReason | null {
  const lacksAuth = lacksRequiredAuth(settings, stage);
  if (caller.passesClientPorts && !lacksAuth) return null;
  // Of the calls that anybody may make, only a login tells a secret: whether a password is right.
  if (method.requiredPrivilege === "open" && method !== RPC.Auth.Authenticate) return null;
  const { sender } = caller;
  if (sender === "member") return null;
  // A frontend has admitted its client at its own port, but does not know of --require-auth.
  if (sender === "relay") return lacksAuth ? "authRequired" : null;
  // Members that cannot recognise each other must still relay. Whoever poses as one could send Raft messages instead.
  if (sender === "unproven" && RELAYED_BY_MEMBERS.has(method) && !demandsMemberProof(settings, stage, true))
    return null;
  return caller.passesClientPorts ? "authRequired" : "wrongPort";
}

function lacksRequiredAuth({ requiresAuth }: AccessSettings, { isAuthEnabled }: Stage): boolean {
  return requiresAuth && !isAuthEnabled;
}

/** Frontends, agents and other members make these calls. They turn to another member sooner if the call is not held. */
function isMeantForOneMember({ isNative, service }: MethodDeclaration): boolean {
  return isNative && service !== "FrontEnd";
}

function refuse(reason: RefusalReason): Admission {
  return { kind: "refuse", reason };
}
