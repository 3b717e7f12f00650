/**
 * Gives the user root its password and enables authentication before a new cluster serves clients (ETCD_ROOT_PASSWORD).
 * A restored or forced cluster is new too. A cluster that has already served clients is left open, because they would be
 * locked out.
 *
 * The replicated state alone tells whether the setup is due. A new leader can therefore finish an interrupted setup,
 * and the setup does not run again if an operator later disables authentication.
 */
import { PasswordService } from "../../auth/passwords.ts";
import { describeError } from "../../base/errors.ts";
import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import { ROOT_NAME } from "../../engine/kv/log-rules.ts";
import type { StateReader } from "../../engine/kv/state-reader.ts";
import { pause } from "../../base/clock.ts";
import type { Engine } from "../engine.ts";
import type { MemberComponents } from "../options.ts";

const ROOT_USER_SETUP_POLL_MS = 50;
const ROOT_SETUP_RETRY_MS = 2000;

const PASSWORD_IGNORED_MESSAGE =
  'the password of root has no effect on a cluster that has already served clients, so clients need no login: see "raftkv auth enable --help"';
const AUTH_REQUIRED_MESSAGE =
  "with --require-auth, clients are refused while authentication is disabled. For a cluster with data, " +
  'run "raftkv user add root", "raftkv user grant root root" and "raftkv auth enable" at a peer port, ' +
  "with a member's certificate or --secret, as commands in a pod of the chart do";

/**
 * Implements --require-auth: refuses clients whenever authentication is disabled. Call this before the ports open.
 *
 * Setting `options.rootPassword` is not enough, because `setUpRootAuth` enables authentication only in a new
 * cluster. It skips an upgraded or converted cluster, and a standby.
 */
export function refuseClientsWhileAuthDisabled(
  { options, clientRefusals, log }: MemberComponents,
  { machine, addAppliedListener }: Engine,
): void {
  if (!options.refusesClientsWhileAuthDisabled) return;
  let open: (() => void) | null = null;
  const update = (): void => {
    if (machine.auth.isEnabled) {
      open?.();
      open = null;
    } else if (open === null) {
      log.info(AUTH_REQUIRED_MESSAGE);
      open = clientRefusals.refuseUntilLifted(AUTH_REQUIRED_MESSAGE, "atClientPorts");
    }
  };
  update();
  addAppliedListener(update);
}

/** Refuses clients until the user root is set up. Call it before the ports open. */
export function refuseClientsUntilRootExists(
  { options, clientRefusals }: MemberComponents,
  { machine, addAppliedListener }: Engine,
): void {
  if (options.rootPassword === null || !needsRootSetup(machine)) return;
  const open = clientRefusals.refuseUntilLifted("a new cluster serves when it has the user root");
  addAppliedListener(() => {
    if (clientRefusals.isRefusing && !needsRootSetup(machine)) open();
  });
}

/** A member publishes its client URLs after this setup, and etcd does so before it serves. Restores and forces drop them. */
function hasServed({ clusterInfo }: StateReader): boolean {
  return clusterInfo.members.values().some(({ clientUrls = [] }) => clientUrls.length > 0);
}

function needsRootSetup(machine: StateReader): boolean {
  const { auth, revision, clusterInfo } = machine;
  if (auth.isEnabled || clusterInfo.standby !== null) return false;
  if (!hasServed(machine)) return true;
  // A cluster that nobody has written to has no clients to lock out. Its users may be those of an interrupted setup.
  const isSetupUnfinished =
    (auth.revision === 2 && auth.users.has(ROOT_NAME)) || (auth.revision === 3 && auth.isRoot(ROOT_NAME));
  return revision <= 1 && (auth.hasNeverChanged || isSetupUnfinished);
}

/** Returns whether the member has a password for root, and yet lets clients in without a login. */
export function isRootPasswordUnused({ options }: MemberComponents, machine: StateReader): boolean {
  const isOpen = !machine.auth.isEnabled && !needsRootSetup(machine);
  return options.rootPassword !== null && isOpen;
}

/**
 * Adds the user root and enables authentication, unless `stop` is aborted. `checkPeers` must reject if the members
 * could not authenticate to each other, because enabling authentication would then split the cluster.
 */
export async function setUpRootAuth(
  { options, system, log }: MemberComponents,
  { node, machine }: Engine,
  checkPeers: () => Promise<void>,
  stop: AbortSignal,
): Promise<void> {
  const { rootPassword, bcryptCost } = options;
  if (rootPassword === null) return;
  // A backup may have a root with a password that was never in use, and that nobody remembers.
  let mustSetPassword = true;
  const nextChange = async ({ auth }: StateReader): Promise<AuthChange> => {
    if (rootPassword instanceof Error) throw rootPassword;
    const hasRoot = auth.users.has(ROOT_NAME);
    if (!hasRoot || (mustSetPassword && !hasServed(machine))) {
      const passwords = new PasswordService(system.clock, system.generateSecureRandomString(), bcryptCost);
      const passwordHash = await passwords.hash(rootPassword);
      return { kind: hasRoot ? "setPassword" : "addUser", user: ROOT_NAME, passwordHash };
    }
    if (!auth.isRoot(ROOT_NAME)) return { kind: "grantRole", user: ROOT_NAME, role: ROOT_NAME };
    await checkPeers();
    return { kind: "enable", tokenKey: system.generateSecureRandomString() };
  };
  for (; !stop.aborted && !machine.auth.isEnabled; await pause(system.clock, ROOT_USER_SETUP_POLL_MS)) {
    // Catch up first. Otherwise a lagging member would mistake a cluster that already has data for a new one.
    if ((await node.awaitLinearizableRead()).kind !== "ready" || machine.auth.isEnabled) continue;
    if (!needsRootSetup(machine))
      return log.warn(
        options.refusesClientsWhileAuthDisabled ? AUTH_REQUIRED_MESSAGE : PASSWORD_IGNORED_MESSAGE,
      );
    if (node.status().role !== "leader") continue;
    const { auth } = machine;
    const change = await nextChange(machine).catch(describeError);
    if (typeof change === "string") {
      log.warn("clients are refused until authentication is enabled", { reason: change });
      await pause(system.clock, ROOT_SETUP_RETRY_MS);
    } else if (machine.auth === auth && needsRootSetup(machine)) {
      const outcome = await node.execute({ kind: "auth", change, request: null, routed: null });
      if (outcome.kind === "done") mustSetPassword = false;
      if (machine.auth.isEnabled) log.info("added the user root, and enabled authentication");
    }
  }
}
