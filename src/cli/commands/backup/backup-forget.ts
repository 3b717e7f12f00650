import { resolve } from "node:path";
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { callBackupService } from "../../shared/archive/backup-calls.ts";
import { mergeArchiveStatuses } from "../../../health/archives.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { optionalArgument } from "../../shared/command.ts";
import { successResult } from "../../shared/result.ts";
import { verbatimTextReader } from "../../shared/values.ts";

export const backupForgetCommand = defineClientCommand({
  name: "backup forget",
  summary: "Tell the cluster that an archive is given up",
  details:
    "The archive itself stays as it is. Stop its agent first: a running one adds the archive again.\n\n" +
    'If this cluster has begun empty on purpose, give the id of the former one that "raftkv check" prints. That ends the warning, and the agent can keep running.',
  arguments: {
    archive: optionalArgument(
      verbatimTextReader,
      'The archive, as "raftkv status" names it. Not needed if there is only one',
    ),
  },
  defaultTimeoutSeconds: 5,
  examples: ["backup forget /mnt/backups/raftkv"],
  async run({ archive, ...values }) {
    const { clusterId, members } = await values.frontend.call("Status", {});
    if (
      archive !== null &&
      mergeArchiveStatuses(members).some(({ lostHistory }) => lostHistory === archive)
    ) {
      await callBackupService(values, "ForgetArchive", { clusterId, archive });
      const next = 'Until they are moved, a restore needs --from-cluster, and "raftkv check" says so';
      return successResult(
        `accepted that this cluster lacks the data of ${archive}; its objects stay. ${next}`,
        {
          ok: true,
          lostHistory: archive,
        },
      );
    }
    const names = mergeArchiveStatuses(members).flatMap(({ name }) => name || []);
    const [name, ...others] = archive === null ? names : matchingArchiveNames(archive, names);
    if (name === undefined || others.length > 0) {
      const known =
        names.length === 0
          ? "it remembers none"
          : `name one of ${names.map((each) => JSON.stringify(each)).join(", ")}`;
      throw new RaftKvError(
        "failedPrecondition",
        `the cluster has ${name === undefined ? "no such archive" : "several archives"}: ${known}`,
      );
    }
    await callBackupService(values, "ForgetArchive", { clusterId, archive: name });
    return successResult(`forgot the archive ${escapeUnprintable(name)}; its objects stay`, {
      ok: true,
      archive: name,
    });
  },
});

function matchingArchiveNames(typed: string, names: readonly string[]): readonly string[] {
  if (names.includes(typed)) return [typed];
  return names.filter(
    (name) => name === resolve(typed) || name.split(" at ")[0] === typed.replace(/\/+$/, ""),
  );
}
