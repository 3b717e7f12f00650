/** Runs `raftkv check`, and verifies its verdict against the data that the members and archives really hold. */
import { mergeArchiveStatuses } from "../../health/archives.ts";
import { dialAndCompareMembers } from "../../health/member-calls.ts";
import { clusterProblems } from "../../health/problems.ts";
import { check } from "../checks/violation.ts";
import type { ClusterSite } from "../lifecycle/site.ts";
import { wallTimeWithoutDriftMs } from "../world/os/host-process.ts";
import type { RestoreAuditor } from "./auditor.ts";
import type { SimArchive } from "./sim-archive.ts";
import { statesBetween } from "./observed-states.ts";
import { nullIfRaftKvError } from "../../base/errors.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import type { MemberStatus } from "../../net/wire/wire.ts";

/** Allows for the network delay of agent reports and status responses. */
const NETWORK_DELAY_SLACK_MS = 500;
const FORGET_ARCHIVE_RPC_TIMEOUT_MS = 2000;
const MAX_AGENT_SILENCE_MS = 6000;

/**
 * Runs `raftkv check`, and resolves to the reasons why the cluster is not yet known to be healthy.
 *
 * If the command reports problems, those are the reasons. If it passes, the simulator makes its own inspection of the
 * members and archives, and raises a violation if the command was wrong. The reasons are then whatever the simulator
 * cannot confirm yet. For example, an archive was damaged, and its backup agent has not verified it since.
 */
export async function runCheckCommandAndVerifyVerdict(
  site: ClusterSite,
  auditor: RestoreAuditor,
  archives: readonly SimArchive[],
): Promise<readonly string[]> {
  const served = await Promise.all(site.machines.map((machine) => auditor.readServedState(machine)));
  const askedMs = site.clock.nowMs();
  const members = await memberStatuses(site);
  const readings = new Map(archives.map((archive) => [archive, archive.openCopy()]));
  const problems = clusterProblems(
    members,
    wallTimeWithoutDriftMs(site.environment.timeline),
    await dialAndCompareMembers(members, site.authenticator.privilegedDialer, site.clock),
    // Ignore "crashing". The simulator crashes members on purpose, and `raftkv check` keeps reporting a crash for an
    // hour.
  ).filter(({ kind }) => kind !== "crashing");
  site.traceOperatorAction(`check reports ${problems.map(({ kind }) => kind).join(", ") || "nothing"}`);
  for (const { name, gaps } of mergeArchiveStatuses(members))
    check(
      "Gaps are reported",
      gaps === undefined || archives.find((each) => each.name === name)?.mayHaveGap !== false,
      () => `nothing was lost, but check says that ${name} ${gaps}`,
    );
  for (const [at, machine] of site.machines.entries()) {
    if (!problems.some(({ kind, serverId }) => kind === "restoreUndone" && serverId === members[at]?.id))
      continue;
    site.traceOperatorAction(`restarts ${machine.host} without --restore, as check advises`);
    delete machine.flags.restore;
    await machine.stop();
    machine.start();
  }
  // The warning that an archive has several histories never goes away, because the simulated operator deletes none. So
  // it does not count as a fault. The code below tests its advice, by restoring with the --from-cluster that it names.
  const faults = problems.filter(({ kind }) => kind !== "backupAmbiguous");
  if (faults.length > 0) return faults.map(({ text }) => text);
  for (const [at, machine] of site.machines.entries()) {
    // If the member served nothing before `raftkv check` ran, ask again: it may have begun to serve since.
    served[at] ??= await auditor.readServedState(machine);
    check(
      "Green means proven",
      served[at] !== null,
      () => `check passes, but ${machine.host} serves no keys`,
    );
  }
  const [present, ...older] = served
    .filter((each) => each !== null)
    .toSorted((a, b) => b.revision - a.revision);
  if (present === undefined) return ["no member serves"];
  check(
    "Green means proven",
    older.every((state) => statesBetween(state, present) !== null),
    () => "check passes, but members serve different keys",
  );
  const unproven: string[] = [];
  for (const [{ name, damagedAtMs, noAgentSinceMs }, reading] of readings) {
    const status = mergeArchiveStatuses(members).find((each) => each.name === name);
    check(
      "Green means proven",
      status === undefined || askedMs < noAgentSinceMs + MAX_AGENT_SILENCE_MS,
      () => `check passes, but ${name} has no agent`,
    );
    if (status === undefined || askedMs - (status.proofAgeMs ?? 0) < damagedAtMs + NETWORK_DELAY_SLACK_MS)
      unproven.push(`${name} has no new proof`);
    else {
      const untilMs = askedMs - status.lagMs - NETWORK_DELAY_SLACK_MS;
      const advice = problems.find(({ text }) => text.startsWith(`The archive ${name} `))?.text ?? "";
      const id = /--from-cluster (\S+)"/.exec(advice)?.[1] ?? null;
      if (await auditor.archiveHasAllWritesBefore(reading, present, untilMs, [id])) continue;
      check(
        "Green means proven",
        await auditor.archiveHasAllWritesBefore(reading, present, untilMs),
        () =>
          `check passes with ${JSON.stringify(status)}, but a restore lacks older writes of revision ${present.revision}`,
      );
      // The archive has several histories, and `raftkv check` does not point to the one with the writes. That may be
      // temporary, so it is no violation: the backup agent notices a new history only when it next lists the archive.
      unproven.push(`${name} needs a choice of a history, but check names ${id ?? "none"}`);
    }
  }
  return unproven;
}

export function memberStatuses(site: ClusterSite): Promise<readonly MemberStatus[]> {
  return Promise.all(
    site.machines.map(async (machine, at) => {
      const server = await site.statusOf(machine);
      return {
        id: server?.id ?? 1000 + at,
        address: machine.address,
        server,
        reachable: server !== null,
        voter: true,
        supervised: false,
        name: "",
        etcdId: "",
      };
    }),
  );
}

/** Runs `raftkv backup forget`, as `check` advises, for each lost cluster that was replaced by an empty cluster. */
export async function runBackupForgetForLostClusters(site: ClusterSite): Promise<void> {
  const [machine] = site.machines;
  const { clusterId = "", archives = [] } = (await site.statusOf(machine)) ?? {};
  for (const archive of archives.flatMap(({ lostHistory }) => lostHistory ?? [])) {
    site.traceOperatorAction(`accepts the loss of ${archive}`);
    const client = new RpcClient("Backup", machine.address, site.authenticator.privilegedDialer);
    await client
      .call("ForgetArchive", { clusterId, archive }, FORGET_ARCHIVE_RPC_TIMEOUT_MS)
      .catch(nullIfRaftKvError);
    client.close();
  }
}
