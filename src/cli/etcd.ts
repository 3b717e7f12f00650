/** `raftkv etcd`, or a link named etcd: one server with the command line and the ports of etcd. */
import { resolve } from "node:path";
import { selfCommand } from "../base/self-command.ts";
import { defaultConfig, type Config } from "../base/config/config.ts";
import { formatUrl } from "../base/config/peers.ts";
import { LOG_LEVELS } from "../base/observability/log-line.ts";
import { configureLogging, createLogger } from "../base/observability/logger.ts";
import { startServer, type RunningServer } from "../server/server.ts";
import { ETCD_VERSION } from "../api/etcd/header.ts";
import { SERVER_ENVIRONMENT } from "../frontend/supervisor/launcher.ts";
import { FLAGS, readFlags, type Flags } from "./etcd/flags.ts";
import { locateMember } from "./etcd/initial-cluster.ts";
import { clientPorts, peerPort } from "./etcd/ports.ts";
import type { CliCommand } from "./shared/command.ts";
import { done } from "./shared/result.ts";
import { VERSION } from "./version.ts";

/** As in etcd. */
const MIN_PROGRESS_MS = 100;

export const etcdCommand: CliCommand = {
  name: "etcd",
  summary: "Run one server with the flags and the ports of etcd",
  details:
    "A link named etcd to this executable does the same. Each flag can also be a variable, such as ETCD_DATA_DIR. Flags that " +
    "only tune etcd, such as --quota-backend-bytes, are logged and ignored. config.ini is not read.",
  arguments: {},
  options: FLAGS,
  examples: ["etcd --data-dir /var/lib/raftkv"],
  async run(args) {
    const { flags, ignored } = readFlags(args, process.env);
    if (flags.version) return done(`etcd Version: ${ETCD_VERSION}\nRaftKV Version: ${VERSION}`, {});
    takeServerEnvironment();
    configureLogging(LOG_LEVELS.find((level) => level === flags["log-level"]) ?? "error");
    if (ignored.length > 0) createLogger("server").warn("these flags have no effect", { flags: ignored });
    return {
      kind: "service",
      name: "server",
      start: async (stop) => ({ ...(await startMember(flags, stop)), announcement: null }),
    };
  },
};

async function startMember(flags: Flags, stop: AbortSignal): Promise<RunningServer> {
  const stateDirectory = resolve(flags["data-dir"] ?? `${flags.name}.etcd`);
  const listening = await peerPort(flags, stateDirectory);
  const progressMs = flags["watch-progress-notify-interval"];
  const etcdMode = {
    clientPorts: await clientPorts(flags, stateDirectory),
    description: {
      name: Buffer.from(flags.name).toString("latin1"),
      clientUrls: (flags["advertise-client-urls"] ?? flags["listen-client-urls"]).map(formatUrl),
    },
    progressMs: progressMs === 0 ? undefined : Math.max(MIN_PROGRESS_MS, progressMs),
  };
  return startServer({
    ...(await locateMember(flags, stateDirectory, stop)),
    config: configOf(flags),
    stateDirectory,
    listening,
    etcdMode,
    via: [],
    secretPath: null,
    isOpen: flags.insecure,
    version: VERSION,
    stop,
  });
}

function configOf({
  "election-timeout": timeoutMs,
  "snapshot-count": entries,
  "corrupt-check-time": checkMs,
}: Flags): Config {
  const { raft, snapshot, ...config } = defaultConfig();
  const minMs = Math.ceil((timeoutMs ?? 0) / raft.tickMs) * raft.tickMs;
  const slower = { ...raft, electionTimeoutMinMs: minMs, electionTimeoutMaxMs: 2 * minMs };
  return {
    ...config,
    corruptCheckMs: checkMs ?? config.corruptCheckMs,
    raft: minMs > raft.electionTimeoutMinMs ? slower : raft,
    snapshot: { ...snapshot, entries: entries ?? snapshot.entries },
  };
}

/** Starts this program again with the settings of the runtime. It keeps its pid, to which programs that start etcd send signals. */
function takeServerEnvironment(): void {
  if (Object.keys(SERVER_ENVIRONMENT).every((name) => name in process.env)) return;
  const args = [process.argv0, ...selfCommand().slice(1), ...process.argv.slice(2)];
  process.execve?.(process.execPath, args, { ...SERVER_ENVIRONMENT, ...process.env });
}
