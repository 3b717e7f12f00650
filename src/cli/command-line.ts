import {
  authDisableCommand,
  authEnableCommand,
  authReplaceKeyCommand,
  authStatusCommand,
} from "./commands/users/auth.ts";
import { backupRunCommand } from "./commands/backup/backup-run.ts";
import { backupStatusCommand } from "./commands/backup/backup-status.ts";
import { backupVerifyCommand } from "./commands/backup/backup-verify.ts";
import { benchCommand } from "./commands/bench/bench.ts";
import { certRevokeCommand, certRevokedCommand, certUnrevokeCommand } from "./commands/users/cert-revoke.ts";
import { certCaCommand, certClientCommand, certServerCommand } from "./commands/users/cert.ts";
import { chartSecretsCommand } from "./commands/users/chart-secrets.ts";
import { completionCommand } from "./commands/completion.ts";
import { deleteCommand } from "./commands/keys/delete.ts";
import { editCommand } from "./commands/keys/edit.ts";
import { etcdCommand } from "./commands/serve/etcd.ts";
import { exportCommand } from "./commands/files/export.ts";
import { frontendCommand } from "./commands/serve/frontend.ts";
import { duCommand } from "./commands/keys/du.ts";
import { getCommand } from "./commands/keys/get.ts";
import { historyCommand } from "./commands/keys/history.ts";
import { importCommand } from "./commands/files/import.ts";
import { inspectCommand } from "./commands/files/inspect.ts";
import { listCommand } from "./commands/keys/list.ts";
import { lockCommand } from "./commands/keys/lock/lock.ts";
import { lockWatchdogCommand } from "./commands/keys/lock/watchdog.ts";
import { lockWitnessCommand } from "./commands/keys/lock/witness.ts";
import {
  memberAddCommand,
  memberListCommand,
  memberPromoteCommand,
  memberRemoveCommand,
  memberUpdateCommand,
} from "./commands/cluster/member.ts";
import { newClusterCommand } from "./commands/cluster/new-cluster.ts";
import { putCommand } from "./commands/keys/put.ts";
import { replaceServerCommand } from "./commands/cluster/replace.ts";
import {
  roleAddCommand,
  roleDeleteCommand,
  roleGetCommand,
  roleGrantCommand,
  roleListCommand,
  roleRevokeCommand,
} from "./commands/users/role.ts";
import { salvageCommand } from "./commands/files/salvage.ts";
import { serverCommand } from "./commands/serve/server.ts";
import { optionsBeforeCommand } from "./shared/parsing/leading-options.ts";
import { didYouMeanSuffix } from "./shared/suggestion.ts";
import { spellingsOf, type CliCommand } from "./shared/command.ts";
import {
  commandHelp,
  commandsHelp,
  connectionHelp,
  formatCommandGroupHelp,
  programHelp,
  RUN_MODE_HELP_ROWS,
  type CommandGroups,
} from "./shared/help.ts";
import { successResult, UsageError, type CliResult } from "./shared/result.ts";
import { simulationWorkerCommand } from "./commands/simulate/simulate-worker.ts";
import { simulateCommand } from "./commands/simulate/simulate.ts";
import { snapshotRestoreCommand, snapshotSaveCommand } from "./commands/files/snapshot.ts";
import { startServerCommand } from "./commands/cluster/start-server.ts";
import { checkClusterCommand } from "./commands/cluster/check.ts";
import { topCommand } from "./commands/cluster/top.ts";
import { statusCommand } from "./commands/cluster/status.ts";
import { stopServerCommand } from "./commands/cluster/stop-server.ts";
import { transferLeadershipCommand } from "./commands/cluster/transfer-leadership.ts";
import { upgradeFinishCommand } from "./commands/cluster/upgrade-finish.ts";
import { applyCommand } from "./commands/keys/apply.ts";
import { undoCommand } from "./commands/keys/undo.ts";
import {
  userAddCommand,
  userDeleteCommand,
  userGetCommand,
  userGrantCommand,
  userListCommand,
  userPasswordCommand,
  userRevokeCommand,
} from "./commands/users/user.ts";
import { limitListCommand, limitRemoveCommand, limitSetCommand } from "./commands/limits/limit.ts";
import { renderCommand } from "./commands/keys/render/render.ts";
import { versionCommand } from "./commands/version.ts";
import { watchCommand } from "./commands/keys/watch.ts";
import { backupForgetCommand } from "./commands/backup/backup-forget.ts";
import { backupTestRestoreCommand } from "./commands/backup/backup-prove.ts";
import { eventsCommand } from "./commands/cluster/events.ts";
import { followRunCommand } from "./commands/follow/follow-run.ts";
import { followStatusCommand } from "./commands/follow/follow-status.ts";
import { followFenceCommand, followTakeoverCommand } from "./commands/follow/follow-takeover.ts";
import { hasOption } from "./has-option.ts";
import { alarmDisarmCommand, alarmListCommand } from "./commands/cluster/alarm.ts";
import { compactCommand } from "./commands/cluster/compact.ts";

/** All commands that `raftkv help commands` lists. */
export const COMMAND_GROUPS: CommandGroups = {
  "Keys and values": [
    putCommand,
    getCommand,
    editCommand,
    deleteCommand,
    listCommand,
    duCommand,
    watchCommand,
    historyCommand,
    applyCommand,
    undoCommand,
    lockCommand,
    importCommand,
    exportCommand,
    renderCommand,
  ],
  Cluster: [
    statusCommand,
    topCommand,
    eventsCommand,
    checkClusterCommand,
    newClusterCommand,
    startServerCommand,
    stopServerCommand,
    replaceServerCommand,
    memberListCommand,
    memberAddCommand,
    memberPromoteCommand,
    memberUpdateCommand,
    memberRemoveCommand,
    transferLeadershipCommand,
    upgradeFinishCommand,
  ],
  "Space and alarms": [compactCommand, alarmListCommand, alarmDisarmCommand],
  Limits: [limitSetCommand, limitListCommand, limitRemoveCommand],
  "Users and roles": [
    authEnableCommand,
    authDisableCommand,
    authReplaceKeyCommand,
    authStatusCommand,
    userListCommand,
    userGetCommand,
    userAddCommand,
    userPasswordCommand,
    userGrantCommand,
    userRevokeCommand,
    userDeleteCommand,
    roleListCommand,
    roleGetCommand,
    roleAddCommand,
    roleGrantCommand,
    roleRevokeCommand,
    roleDeleteCommand,
  ],
  Certificates: [
    certServerCommand,
    certClientCommand,
    certCaCommand,
    certRevokeCommand,
    certRevokedCommand,
    certUnrevokeCommand,
  ],
  "A standby": [followRunCommand, followStatusCommand, followTakeoverCommand, followFenceCommand],
  "Backups and files": [
    snapshotSaveCommand,
    snapshotRestoreCommand,
    backupRunCommand,
    backupStatusCommand,
    backupVerifyCommand,
    backupForgetCommand,
    inspectCommand,
    salvageCommand,
  ],
  "Measuring and testing": [benchCommand, simulateCommand],
  Other: [
    etcdCommand,
    versionCommand,
    completionCommand(() => [frontendCommand, serverCommand, ...Object.values(COMMAND_GROUPS).flat()]),
  ],
};

const MOST_USED_COMMANDS: readonly CliCommand[] = [
  putCommand,
  getCommand,
  deleteCommand,
  listCommand,
  watchCommand,
  statusCommand,
  checkClusterCommand,
];

const ALL_COMMANDS: readonly CliCommand[] = [
  ...Object.values(COMMAND_GROUPS).flat(),
  simulationWorkerCommand,
  backupTestRestoreCommand,
  chartSecretsCommand,
  lockWatchdogCommand,
  lockWitnessCommand,
];

/** Runs what the arguments of the process ask for. Rejects with UsageError or the command's error. */
export async function runCommandLine(typed: readonly string[]): Promise<CliResult> {
  const leading = optionsBeforeCommand(typed);
  const args = expandStartCommand(typed.slice(leading.length));
  const [first = ""] = args;
  if (first === "help") return runCommandLine([...args.slice(1), "--help"]);
  if (first === "--version") return runCommandLine(["version", ...args.slice(1)]);
  const wantsHelp = hasOption(args, "--help", "-h");
  if (first === "" || first.startsWith("-")) {
    if (hasOption(args, "--version")) return versionCommand.run([]);
    const command = hasServerModeFlag(args) ? serverCommand : frontendCommand;
    if (!wantsHelp) return command.run(args);
    const isGeneral = args.every((arg) => ["--help", "-h", "--json"].includes(arg));
    return helpResult(isGeneral ? programHelp(MOST_USED_COMMANDS, COMMAND_GROUPS) : commandHelp(command));
  }
  if (first === "commands" && wantsHelp) return helpResult(commandsHelp(COMMAND_GROUPS));
  if (first === "connection" && wantsHelp) return helpResult(connectionHelp());
  const command = ALL_COMMANDS.find(({ name }) =>
    spellingsOf(name).includes(args.slice(0, name.split(" ").length).join(" ")),
  );
  if (command !== undefined) {
    if (wantsHelp) return helpResult(commandHelp(command));
    return command.run([...leading, ...args.slice(command.name.split(" ").length)]);
  }
  // The first word may name a group of commands, such as "member".
  const group = ALL_COMMANDS.filter(({ name }) => name.startsWith(`${first} `));
  const names = Object.values(COMMAND_GROUPS).flatMap((commands) => commands.map(({ name }) => name));
  if (group.length === 0) {
    const firstWords = names.map((name) => name.replace(/ .*/, ""));
    const hint = didYouMeanSuffix(first, [...firstWords, "help", ...RUN_MODE_HELP_ROWS.map(([way]) => way)]);
    throw new UsageError(
      `unknown command ${JSON.stringify(first)}: "raftkv --help" lists the commands${hint}`,
    );
  }
  if (wantsHelp) return helpResult(formatCommandGroupHelp(first, group));
  const unknown = args.slice(0, 2).join(" ");
  const choices = group.map(({ name }) => name);
  const hint = args.length > 1 ? didYouMeanSuffix(unknown, choices) : "";
  throw new UsageError(`unknown command ${JSON.stringify(unknown)}: there are ${choices.join(", ")}${hint}`);
}

/**
 * Expands "start N" to "new-cluster N". A user who types it may have meant "--start N" or "start-server N", which
 * destroy nothing. So the old cluster's files are kept unless --erase is given.
 */
function expandStartCommand(args: readonly string[]): readonly string[] {
  if (args[0] !== "start" || args.length === 1) return args;
  return ["new-cluster", ...(hasOption(args, "--erase") ? [] : ["--set-aside"]), ...args.slice(1)];
}

function hasServerModeFlag(args: readonly string[]): boolean {
  return args.includes("--mode=server") || args[args.indexOf("--mode") + 1] === "server";
}

function helpResult(help: string): CliResult {
  return successResult(help, { help });
}
