import { randomUUID } from "node:crypto";
import { resolve } from "node:path";
import { Authenticator } from "../../../auth/identity.ts";
import { listingIntervalMs } from "../../../backup/archive/quiet-time.ts";
import { oneOf, type ValueReader } from "../../../base/config/value-reader.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import { LOG_LEVELS } from "../../../base/observability/log-line.ts";
import { configureLogging, createLogger } from "../../../base/observability/logger.ts";
import type { AgentTls } from "../../../frontend/supervisor/agent-process.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { systemClock } from "../../../server/system.ts";
import {
  ARCHIVE_ARGUMENT,
  ARCHIVE_OPTIONS,
  archiveCliArguments,
  openArchiveObjectStore,
} from "../../shared/archive/archive-options.ts";
import { createTlsDialer } from "../../shared/client-command.ts";
import { defineCommand, hidden, option } from "../../shared/command.ts";
import { retentionSecondsReader, verbatimTextReader, timeoutMsReader } from "../../shared/values.ts";
import { resolveAgentConnection } from "./long-lived-connection.ts";
import { testRestoreInChild } from "./backup-prove.ts";
import { ArchiveKeyring } from "../../../backup/objects/encryption.ts";
import { refusePodFromOtherNamespace } from "../../kubernetes/copied-pod.ts";
import { connectionOptions } from "../../shared/connection/connection-options.ts";

const UNENCRYPTED_WARNING =
  "the archive is not encrypted, and holds secrets: every value, and the hashes of passwords. Encrypt it with --archive-key";

const agentTlsReader: ValueReader<AgentTls> = {
  expected: "JSON",
  read: (text) => JSON.parse(text) as AgentTls,
};

export const backupRunCommand = defineCommand({
  name: "backup run",
  summary: "Copy every write of the cluster to an archive, within a second",
  details:
    "Runs until it is stopped, and then archives the last writes. It continues where the archive ends, and waits for a cluster or an " +
    "archive that cannot be reached. Give --address all members. The agent needs the rights of root. Several agents may write one archive.",
  arguments: { archive: ARCHIVE_ARGUMENT },
  options: {
    keep: option(
      "TIME",
      retentionSecondsReader,
      "How far back the archive stays restorable. Older objects are removed",
      "7d",
    ),
    interval: option(
      "TIME",
      timeoutMsReader,
      "How often writes are uploaded. A disaster loses so much",
      "400ms",
    ),
    "prove-every": option(
      "TIME",
      retentionSecondsReader,
      "How often the archive is restored and compared, besides after each new base",
      "1d",
    ),
    name: option(
      "NAME",
      verbatimTextReader,
      "Under which the cluster remembers the archive. If not given, its path or URL",
    ),
    ...ARCHIVE_OPTIONS,
    "log-level": option("LEVEL", oneOf(LOG_LEVELS), "The least level that is logged", "info"),
    // A frontend that spawns the backup agent passes its TLS settings in this option. Such an agent stops when its
    // stdin is closed.
    "of-frontend": hidden(option("JSON", agentTlsReader, "")),
  },
  sharedOptions: connectionOptions(5),
  examples: [
    "backup run /mnt/backups/raftkv",
    "backup run s3://backups/raftkv --address 10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001 --tls server --archive-key backup.key",
  ],
  async run({ archive, "of-frontend": ofFrontend, ...values }) {
    refusePodFromOtherNamespace();
    configureLogging(values["log-level"]);
    const log = createLogger("backup");
    // A frontend's agent inherits the variables of the operator's shell, which are not meant for it.
    const { addresses, ...connection } = await resolveAgentConnection(
      values,
      ofFrontend === null ? "all" : "none",
    );
    const dialer =
      ofFrontend === null ? connection.dialer : dialerWithFrontendCredentials(ofFrontend, values.secret);
    const key = values["archive-key"] === null ? null : await ArchiveKeyring.read(values["archive-key"]);
    const store = await openArchiveObjectStore(archive, values, "write", key);
    const { BackupAgent } = await import("../../../backup/agent/agent.ts");
    const { RemoteSourceMembers } = await import("../../../backup/agent/sources.ts");
    return {
      kind: "service",
      name: "backup",
      async start() {
        if (!store.hasEncryptionKey) log.warn(UNENCRYPTED_WARNING, { archive });
        const sources = new RemoteSourceMembers(
          addresses,
          dialer,
          ofFrontend === null ? connection.user : null,
        );
        const [isBucket, ended] = [archive.startsWith("s3://"), new AbortController()];
        const server = URL.parse(values["s3-endpoint"] ?? "")?.host;
        const agent = new BackupAgent({
          archiveName:
            values.name || (isBucket ? archive + (server ? ` at ${server}` : "") : resolve(archive)),
          archiveCliArguments: archiveCliArguments(archive, values),
          wallMs: Date.now,
          uploadIntervalMs: values.interval,
          listingIntervalMs: listingIntervalMs(archive),
          testRestoreIntervalMs: 1000 * values["prove-every"],
          runTestRestore: (base) => testRestoreInChild(archive, values, key, base, ended.signal),
          store,
          sourceMembers: sources,
          clock: systemClock,
          log,
          agentId: randomUUID(),
          retentionMs: 1000 * values.keep,
        });
        const stopped = agent.run().finally(() => ended.abort());
        // Wait until the agent reaches the cluster, so that an error such as denied permission fails the command.
        await Promise.race([stopped, agent.waitUntilClusterFound().then(() => Bun.sleep(0))]);
        if (ofFrontend !== null) void Bun.stdin.text().then(() => agent.stop().catch(nullIfRaftKvError));
        return { startupMessage: null, stopped, stop: () => agent.stop() };
      },
    };
  },
});

function dialerWithFrontendCredentials(
  { files, allowsPlain, allowsWeak }: AgentTls,
  secretPath: string,
): Dialer {
  const dialer = createTlsDialer(files, allowsWeak, allowsPlain);
  return new Authenticator({ dialer, clusterSecretPath: secretPath }).privilegedDialer;
}
