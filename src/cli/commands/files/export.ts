import { statSync } from "node:fs";
import { dirname } from "node:path";
import { exportAsDirectory } from "../../../backup/apply/directory-export.ts";
import { asDirectoryPrefix } from "../../../backup/apply/key-paths.ts";
import type { ByteString } from "../../../base/byte-string.ts";
import type { ValueReader } from "../../../base/config/value-reader.ts";
import { pluralize } from "../../../base/format.ts";
import { bytesToJson } from "../../../base/json-bytes.ts";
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
import { successResult, UsageError, type FinishedCommand } from "../../shared/result.ts";
import { filePathReader, utf8TextReader } from "../../shared/values.ts";
import {
  openPointInTimeSource,
  POINT_IN_TIME_OPTIONS,
  type PointInTimeSource,
} from "../keys/past-options.ts";
import { skippedKeyLines } from "./skipped-keys.ts";

const outputReader: ValueReader<{ readonly path: string; readonly hasLastSlash: boolean }> = {
  expected: filePathReader.expected,
  read(text) {
    const path = filePathReader.read(text);
    return path === null ? null : { path, hasLastSlash: text.endsWith("/") };
  },
};

export const exportCommand = defineClientCommand({
  name: "export",
  summary: "Write all keys and values to a file of JSON lines, or a prefix to a directory",
  details:
    'Each line is {"key":"…","value":"…"}. A key or value that is not text is written as {"base64":"…"}. A key with a ' +
    'lease also has the time of its lease in seconds, such as "ttl":30. An import gives it a new lease, which is not ' +
    "renewed: the key is deleted after that time, unless it is set again.\n\n" +
    "The file shows the data at one moment, and has every write that was acknowledged before the command started. The " +
    "cluster keeps serving. The file appears, or replaces an older one, when it is complete. Meanwhile a snapshot takes disk space beside it, or for stdout in $TMPDIR or /var/tmp.\n\n" +
    "With --prefix or --at, it needs no snapshot, and only the permission to read those keys.\n\n" +
    'If FILE ends with a slash or is a directory, each key under --prefix becomes a file in it, as "raftkv apply" reads them. ' +
    "The directory must be new, or have only hidden files. Keys with a lease, and keys whose files would be hidden, are skipped " +
    "and listed. If a key cannot be a file, such as ../x, or a beside a/b, nothing is exported.",
  arguments: { file: argument(outputReader, 'The file or directory to write. "-" writes to stdout') },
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
    "export config/ --prefix /app/",
    "export before.jsonl --at 14:05",
    "export - | gzip > data.jsonl.gz",
  ],
  run: async (values) => ({
    kind: "job",
    async run(signal) {
      const { prefix, base64, address, timeout, dialer } = values;
      const { path: file, hasLastSlash } = values.file;
      const isDirectory =
        hasLastSlash ||
        (!isStdout(file) && statSync(file, { throwIfNoEntry: false })?.isDirectory() === true);
      if (isDirectory && prefix === null)
        throw new UsageError(
          `${file} is a directory: name a file, or give --prefix to write one file for each key`,
        );
      const prefixBytes = argumentBytes(prefix ?? "", base64).toString("latin1");
      const range = prefixKeyRange(prefixBytes);
      await using cleanup = new AsyncDisposableStack();
      const source = await openPointInTimeSource(values, cleanup, signal);
      if (isDirectory) return await exportDirectory(source, asDirectoryPrefix(prefixBytes), file, signal);
      const { historySource, revision, extraJsonFields } = source;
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

async function exportDirectory(
  { historySource, revision, extraJsonFields }: PointInTimeSource,
  prefix: ByteString,
  directory: string,
  signal: AbortSignal,
): Promise<FinishedCommand> {
  let exported = revision;
  const pages = historySource.keys({
    range: prefixKeyRange(prefix),
    revision,
    acceptsStandby: true,
    onNewestRevisionResolved: (newest) => (exported = newest),
  });
  const { fileCount, leasedKeys, hiddenKeys } = await exportAsDirectory(pages, prefix, directory, signal);
  const notes = [
    ...skippedKeyLines(leasedKeys, "with a lease"),
    ...skippedKeyLines(hiddenKeys, "that would be hidden as a file"),
  ];
  const skipped = Array.from(leasedKeys.union(hiddenKeys), bytesToJson);
  return successResult(
    `exported ${pluralize(fileCount, "key")} at revision ${exported} to ${directory}`,
    { ok: true, file: directory, revision: exported, entries: fileCount, skipped, ...extraJsonFields },
    notes.join("\n") || null,
  );
}
