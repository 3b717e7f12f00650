/** `raftkv snapshot …`: backups of a whole cluster. */
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { useFileOrSpoolStdin } from "../../../backup/backup-input.ts";
import { backupSummaryResult, isStdout, outputDisplayName, writeBackup } from "./backup-output.ts";
import { dirname, resolve } from "node:path";
import { CONFIG_INI_SCHEMA } from "../../../base/config/settings.ts";
import { archivePositionText } from "../../../backup/archive/coverage-text.ts";
import { openArchiveSource, openSnapshotSource, type RestoreSource } from "../../../backup/restore-source.ts";
import { archiveLocationReader, givenS3Flag } from "../../shared/archive/archive-options.ts";
import {
  lazyArchiveSource,
  archiveReadContextForCli,
  RESTORE_OPTIONS,
  detectArchiveToRestore,
} from "../../shared/archive/restore-options.ts";
import { saveArchivedState } from "./archive-snapshot.ts";
import { saveSnapshotFromDataDir } from "./directory-snapshot.ts";
import { takeLeaderSnapshot } from "../../../backup/leader-snapshot.ts";
import { restoreClusterFiles } from "./restore.ts";
import { REMOTE_RESTORE_OPTIONS, createRemoteRestoreService } from "./restore-to.ts";
import { FrontendClient } from "../../../client/commands/frontend-client.ts";
import { integerReader, oneOf } from "../../../base/config/value-reader.ts";
import { MAX_MEMBERS } from "../../../engine/raft/configuration.ts";
import { countLiveKeys, openSnapshotKeyReader } from "../../../backup/present-keys.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import { REUSED_REVISIONS_WARNING } from "../../../engine/kv/revision-jump.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, defineCommand, option, optionalArgument } from "../../shared/command.ts";
import { ProgressLine, withByteProgress } from "../../shared/progress-line.ts";
import { successResult, UsageError } from "../../shared/result.ts";
import { REVISION_BUMP_OPTIONS, revisionBumpFromFlags } from "../../shared/revision-bump.ts";
import { directoryPathReader, filePathReader } from "../../shared/values.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

const LEADER_WAIT_MS = 10_000;
/** This is longer than an election with etcd's default timeouts. */
const LEADER_WAIT_BEFORE_LOCAL_MS = 3000;

export const snapshotSaveCommand = defineClientCommand({
  name: "snapshot save",
  summary: "Save all data of the cluster to a file",
  details:
    "The file has every write that was acknowledged before the command started, and what the servers need to recognise " +
    "retries of those writes. The cluster keeps serving. The file appears, or replaces an older one, when it is complete.\n\n" +
    "If the cluster has no leader for 10 s, or for a given --timeout, the command fails and changes no file.",
  arguments: { file: argument(filePathReader, 'The file to write. "-" writes to stdout') },
  options: {
    consistency: option(
      "LEVEL",
      oneOf(["linearizable", "local"]),
      "local: if there is no leader, save what one server has applied, which may be old",
      "linearizable",
    ),
    "data-dir": option(
      "DIRECTORY",
      filePathReader,
      "Call no server. Read the files of a stopped one, with its whole log, and change none of them",
    ),
    from: option(
      "ARCHIVE",
      archiveLocationReader,
      "Call no server. Write a state of this archive, in the format of etcd",
    ),
    ...RESTORE_OPTIONS,
  },
  usesEtcdctlVariables: ({ from, "data-dir": directory }) => from === null && directory === null,
  defaultTimeoutSeconds: 30,
  examples: [
    "snapshot save backup.json",
    "snapshot save --data-dir raft_state backup.json",
    "snapshot save --from s3://backups/raftkv --at 14:05 snapshot.db",
    "snapshot save - | gzip > backup.gz",
  ],
  run: async ({ file, address, timeout, dialer, json, "data-dir": directory, from, ...values }) => ({
    kind: "job",
    async run(signal) {
      if (isStdout(file) && isTerminal("stdout"))
        throw new UsageError("a snapshot is not for a terminal: redirect stdout, or name a file");
      if (from !== null && directory !== null)
        throw new UsageError("--from and --data-dir exclude each other");
      const s3Flag = givenS3Flag(values);
      if (from === null && s3Flag !== null)
        throw new UsageError(
          `${s3Flag} needs --from s3://BUCKET/PREFIX. The snapshot is saved to a local file`,
        );
      const archive =
        from === null
          ? detectArchiveToRestore(null, values, "--from ARCHIVE")
          : lazyArchiveSource(from, values);
      if (archive !== null) return saveArchivedState(new OsFileSystem(), archive, file, signal);
      if (directory !== null) return saveSnapshotFromDataDir(new OsFileSystem(), directory, file, signal);
      using frontend = new FrontendClient(address, timeout, dialer);
      const acceptsLocal = values.consistency === "local";
      const patienceMs = "timeout" in values.given ? timeout : LEADER_WAIT_MS;
      const waitMs = acceptsLocal ? Math.min(LEADER_WAIT_BEFORE_LOCAL_MS, timeout / 2) : patienceMs;
      using snapshot = await takeLeaderSnapshot(frontend, timeout, { waitMs, acceptsLocal });
      const { position, totalBytes, checksum } = snapshot.info;
      const fileWarnings = await writeBackup(
        new OsFileSystem(),
        file,
        withByteProgress(snapshot.chunks(signal), totalBytes),
      );
      const text = `saved the state at entry ${position.index} to ${outputDisplayName(file)}, ${totalBytes} bytes`;
      // Count the keys only for --json, because counting has to sort all keys.
      await using saved =
        json && !isStdout(file) ? await openSnapshotKeyReader(new OsFileSystem(), file, dirname(file)) : null;
      const { serverId, isLinearizable } = snapshot;
      const warning = `the cluster has no leader, so the file has what server ${serverId} has applied. It may lack acknowledged writes. With --data-dir, it also gets the rest of a stopped server's log`;
      const fields = {
        ok: true,
        file,
        ...position,
        bytes: totalBytes,
        checksum,
        ...(isLinearizable ? { leaderId: serverId } : { leaderId: null, serverId }),
        clusterId: saved?.snapshotMetadata.clusterId,
        keys: saved === null ? undefined : await countLiveKeys(saved),
      };
      const warnings = [...(isLinearizable ? [] : [warning]), ...fileWarnings];
      return backupSummaryResult(file, text, warnings, fields);
    },
  }),
});

export const snapshotRestoreCommand = defineCommand({
  name: "snapshot restore",
  summary: "Create a new cluster with the data of a saved snapshot, or of an archive",
  details:
    "The command checks the file and writes the files of all servers. Then start the cluster where config.ini names the " +
    "directory as persistent_state_path: raftkv --start 3.",
  arguments: {
    file: argument(
      filePathReader,
      'A file that "snapshot save" of raftkv or etcdctl has written, or an archive. "-" reads stdin',
    ),
    directory: optionalArgument(
      directoryPathReader,
      "The state directory of the new cluster. It must be empty or missing",
    ),
  },
  options: {
    servers: option("N", integerReader(1, MAX_MEMBERS), "Number of servers of the new cluster", "3"),
    ...REVISION_BUMP_OPTIONS,
    ...RESTORE_OPTIONS,
    ...REMOTE_RESTORE_OPTIONS,
  },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: [
    "snapshot restore backup.json raft_state",
    'snapshot restore s3://backups/raftkv raft_state --at "10m ago"',
  ],
  async run({ file, directory, servers, ...flags }) {
    const bump = revisionBumpFromFlags(flags);
    if (flags.to !== null) {
      if (directory === null && bump === null && !("servers" in flags.given))
        return createRemoteRestoreService(file, flags);
      throw new UsageError(
        "--to excludes DIRECTORY, --servers and --bump-revision: the member decides those",
      );
    }
    if (flags.order !== null) throw new UsageError("--order needs --to");
    if (directory === null)
      throw new UsageError("DIRECTORY is missing: raftkv snapshot restore FILE DIRECTORY");
    const archive = detectArchiveToRestore(file, flags, "an archive");
    await using input = await useFileOrSpoolStdin(file);
    using line = new ProgressLine();
    const fs = new OsFileSystem();
    const open = (): Promise<RestoreSource> =>
      archive === null
        ? openSnapshotSource(fs, input.path, (step, bytes, totalBytes) =>
            line.show(`${step}: ${Math.floor((100 * bytes) / totalBytes)} %`),
          )
        : openArchiveSource(archive, archiveReadContextForCli(line));
    const { clusterId, logPosition, keyCount, revision, archived, ...restored } = await restoreClusterFiles(
      fs,
      open,
      directory,
      servers,
      bump,
    );
    // For a custom directory, tell the user to set persistent_state_path. Otherwise --start would create an empty
    // cluster in the default directory.
    const isDefault = resolve(directory) === resolve(CONFIG_INI_SCHEMA.Servers.persistent_state_path.default);
    const setting = isDefault ? "" : "name it as persistent_state_path in config.ini, and ";
    const origin =
      archived === null ? "" : `restored cluster ${archived.clusterId} at ${archivePositionText(archived)}\n`;
    const text = `${origin}created a cluster of ${servers} with ${keyCount} keys in ${directory}: ${setting}start it with raftkv --start ${servers}`;
    const warnings = [...restored.warnings, ...(bump === 0 ? [REUSED_REVISIONS_WARNING] : [])];
    const warning = warnings.join("; ") || null;
    const json = {
      ok: true,
      file,
      directory,
      clusterId,
      servers,
      ...logPosition,
      keys: keyCount,
      revision,
      warning,
      ...(archived !== null && { archived }),
    };
    const stderr = warnings.map((each) => `warning: ${each}`).join("\n") || null;
    return successResult(text, json, stderr);
  },
});
