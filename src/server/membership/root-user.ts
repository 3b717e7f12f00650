/**
 * Creates the user root and enables authentication before a new cluster serves clients (ETCD_ROOT_PASSWORD).
 *
 * Each setup step is chosen from the replicated state alone. A new leader can therefore finish an interrupted setup,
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
  'the password of root has no effect on a cluster with data, so clients need no login: see "raftkv auth enable --help"';
const AUTH_REQUIRED_MESSAGE =
  "with --require-auth, clients are refused while authentication is disabled. For a cluster with data, " +
  'run "raftkv user add root", "raftkv user grant root root" and "raftkv auth enable" at a peer port, ' +
  "with a member's certificate or --secret, as commands in a pod of the chart do";

/**
 * Implements --require-auth: refuses clients whenever authentication is disabled. Call this before the ports open.
 *
 * Setting `options.rootPassword` is not enough, because `setUpRootAuth` enables authentication only in an empty
 * cluster. It skips a cluster whose data already existed, was restored, or was copied to a standby.
 */
export function refuseClientsWhileAuthDisabled(
  { options, clientGate, log }: MemberComponents,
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
      open = clientGate.closeUntilReopened(AUTH_REQUIRED_MESSAGE, "client");
    }
  };
  update();
  addAppliedListener(update);
}

/** Refuses clients until the user root is set up. Call it before the ports open. */
export function refuseClientsUntilRootExists(
  { options, clientGate }: MemberComponents,
  { machine, addAppliedListener }: Engine,
): void {
  if (options.rootPassword === null || nextRootSetupStep(machine) === null) return;
  const open = clientGate.closeUntilReopened("a new cluster serves when it has the user root");
  addAppliedListener(() => {
    if (clientGate.isClosed && nextRootSetupStep(machine) === null) open();
  });
}

/**
 * Returns the next step in setting up the user root. Returns null if the setup is complete, or if the cluster is a
 * standby or was already in use before the setup.
 */
function nextRootSetupStep({
  auth,
  revision,
  clusterInfo,
}: StateReader): "addUser" | "grantRole" | "enable" | null {
  if (auth.isEnabled || revision > 1 || clusterInfo.standby !== null) return null;
  if (auth.hasNeverChanged) return "addUser";
  if (auth.revision === 2 && auth.users.has(ROOT_NAME)) return "grantRole";
  return auth.revision === 3 && auth.isRoot(ROOT_NAME) ? "enable" : null;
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
  const changeOf = async (kind: NonNullable<ReturnType<typeof nextRootSetupStep>>): Promise<AuthChange> => {
    if (kind === "grantRole") return { kind, user: ROOT_NAME, role: ROOT_NAME };
    if (kind === "enable")
      return checkPeers().then(() => ({ kind, tokenKey: system.generateSecureRandomString() }));
    const passwords = new PasswordService(system.clock, system.generateSecureRandomString(), bcryptCost);
    return { kind, user: ROOT_NAME, passwordHash: await passwords.hash(rootPassword) };
  };
  for (; !stop.aborted && !machine.auth.isEnabled; await pause(system.clock, ROOT_USER_SETUP_POLL_MS)) {
    // Catch up first. Otherwise a lagging member would mistake a cluster that already has data for a new one.
    if ((await node.awaitLinearizableRead()).kind !== "ready" || machine.auth.isEnabled) continue;
    const step = nextRootSetupStep(machine);
    if (step === null)
      return log.warn(
        options.refusesClientsWhileAuthDisabled ? AUTH_REQUIRED_MESSAGE : PASSWORD_IGNORED_MESSAGE,
      );
    if (node.status().role !== "leader") continue;
    const change = await changeOf(step).catch(describeError);
    if (typeof change === "string") {
      log.warn("clients are refused until authentication is enabled", { reason: change });
      await pause(system.clock, ROOT_SETUP_RETRY_MS);
    } else if (nextRootSetupStep(machine) === step) {
      await node.execute({ kind: "auth", change, request: null, routed: null });
      if (machine.auth.isEnabled) log.info("added the user root, and enabled authentication");
    }
  }
}
