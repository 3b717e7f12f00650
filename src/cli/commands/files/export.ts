import { dirname } from "node:path";
import { spoolDirectory } from "../../../backup/backup-input.ts";
import { backupSummaryResult, isStdout, writeBackup } from "./backup-output.ts";
import { exportSnapshotAsJsonLines, exportRevisionAsJsonLines } from "../../../backup/export.ts";
import { takeLeaderSnapshot } from "../../../backup/leader-snapshot.ts";
import { joinIntoTextChunks } from "../../../backup/text-chunks.ts";
import { FrontendClient } from "../../../client/commands/frontend-client.ts";
import { prefixKeyRange } from "../../../engine/kv/key-range.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, option } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION } from "../../shared/keys.ts";
import { withByteProgress } from "../../shared/progress-line.ts";
import { filePathReader, utf8TextReader } from "../../shared/values.ts";
import { openPointInTimeSource, POINT_IN_TIME_OPTIONS } from "../keys/past-options.ts";

export const exportCommand = defineClientCommand({
  name: "export",
  summary: "Write all keys and values to a file of JSON lines",
  details:
    'Each line is {"key":"…","value":"…"}. A key or value that is not text is written as {"base64":"…"}. A key with a ' +
    'lease also has the time of its lease in seconds, such as "ttl":30. An import gives it a new lease, which is not ' +
    "renewed: the key is deleted after that time, unless it is set again.\n\n" +
    "The file shows the data at one moment, and has every write that was acknowledged before the command started. The " +
    "cluster keeps serving. The file appears, or replaces an older one, when it is complete. Meanwhile a snapshot takes disk space beside it, or for stdout in $TMPDIR or /var/tmp.\n\n" +
    "With --prefix or --at, it needs no snapshot, and only the permission to read those keys.",
  arguments: { file: argument(filePathReader, 'The file to write. "-" writes to stdout') },
  options: {
    prefix: option("TEXT", utf8TextReader, "Only keys that begin with this"),
    ...POINT_IN_TIME_OPTIONS,
    ...BASE64_OPTION,
  },
  usesEtcdctlVariables: ({ from }) => from === null,
  defaultTimeoutSeconds: 30,
  examples: [
    "export data.jsonl",
    "export services.jsonl --prefix /services/",
    "export before.jsonl --at 14:05",
    "export - | gzip > data.jsonl.gz",
  ],
  run: async (values) => ({
    kind: "job",
    async run(signal) {
      const { file, prefix, base64, address, timeout, dialer } = values;
      const range = prefixKeyRange(argumentBytes(prefix ?? "", base64).toString("latin1"));
      await using cleanup = new AsyncDisposableStack();
      const { historySource, revision, extraJsonFields } = await openPointInTimeSource(
        values,
        cleanup,
        signal,
      );
      if (revision !== null || prefix !== null) {
        let entries = 0;
        let exported = revision;
        const query = {
          range,
          revision,
          acceptsStandby: true,
          onNewestRevisionResolved: (newest: number) => (exported = newest),
        };
        const lines = exportRevisionAsJsonLines(historySource, query, signal, () => (entries += 1));
        const warnings = await writeBackup(new OsFileSystem(), file, joinIntoTextChunks(lines));
        const text = `exported the state at revision ${exported}${isStdout(file) ? "" : ` to ${file}`}`;
        const json = { ok: true, file, revision: exported, entries, ...extraJsonFields };
        return backupSummaryResult(file, text, warnings, json);
      }
      using frontend = new FrontendClient(address, timeout, dialer);
      using snapshot = await takeLeaderSnapshot(frontend, timeout);
      const { position, totalBytes } = snapshot.info;
      let entries = 0;
      const directory = isStdout(file) ? spoolDirectory() : dirname(file);
      const lines = exportSnapshotAsJsonLines(
        withByteProgress(snapshot.chunks(signal), totalBytes),
        directory,
        () => (entries += 1),
      );
      const warnings = await writeBackup(new OsFileSystem(), file, joinIntoTextChunks(lines));
      const text = `exported the state at entry ${position.index}${isStdout(file) ? "" : ` to ${file}`}`;
      const json = { ok: true, file, index: position.index, entries, leaderId: snapshot.serverId };
      return backupSummaryResult(file, text, warnings, json);
    },
  }),
});
