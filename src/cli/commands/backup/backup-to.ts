import type { Config } from "../../../base/config/config.ts";
import { selfCommand } from "../../../base/process/self-command.ts";
import type { AgentTls } from "../../../frontend/supervisor/agent-process.ts";
import {
  ARCHIVE_OPTIONS,
  openArchiveObjectStore,
  type ArchiveFlagValues,
} from "../../shared/archive/archive-options.ts";
import { UsageError } from "../../shared/result.ts";

/** The unit of each parsed duration option, needed to format it as a flag again. */
const DURATION_OPTION_UNITS = { keep: "s", interval: "ms", "prove-every": "s" } as const;

type DurationOptionName = keyof typeof DURATION_OPTION_UNITS;

/**
 * Resolves to the command line of the backup agent that a frontend spawns, or to null if --backup-to is not given. The
 * caller must add --address. Rejects if the archive cannot be opened.
 */
export async function backupAgentCommandLine(
  values: ArchiveFlagValues & { readonly "backup-to": string | null } & Readonly<
      Record<DurationOptionName, number | null>
    >,
  { tls, logLevel }: Config,
  secretPath: string,
): Promise<readonly string[] | null> {
  const archive = values["backup-to"];
  const names = Object.keys({ ...DURATION_OPTION_UNITS, ...ARCHIVE_OPTIONS }) as readonly (
    DurationOptionName | keyof ArchiveFlagValues
  )[];
  const given = names.filter((name) => values[name] !== null && values[name] !== false);
  if (archive === null) {
    if (given.length > 0) throw new UsageError(`--${given[0]} needs --backup-to`);
    return null;
  }
  await openArchiveObjectStore(archive, values, "write");
  const agentTls: AgentTls = {
    files: tls.peerFiles,
    allowsPlain: tls.allowsPlaintext,
    allowsWeak: tls.allowsWeakCertificates,
  };
  return [
    ...selfCommand(),
    "backup",
    "run",
    archive.startsWith("-") ? `./${archive}` : archive,
    ...given.map(
      (name) => `--${name}=${values[name]}${DURATION_OPTION_UNITS[name as DurationOptionName] ?? ""}`,
    ),
    `--secret=${secretPath}`,
    `--log-level=${logLevel}`,
    `--of-frontend=${JSON.stringify(agentTls)}`,
  ];
}
