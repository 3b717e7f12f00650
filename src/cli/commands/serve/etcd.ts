/**
 * `raftkv etcd` runs one member with etcd's flags and ports. The command also runs when the executable is invoked
 * through a link named `etcd`.
 */
import { defaultConfig, type Config } from "../../../base/config/config.ts";
import { formatUrl } from "../../../base/config/peers.ts";
import { retentionOf } from "../../../base/config/retention.ts";
import { configureLogging, createLogger } from "../../../base/observability/logger.ts";
import { DEFAULT_OPTIONS, type ServerOptionsWithoutId } from "../../../server/options.ts";
import type { ServingMember } from "../../../server/server.ts";
import { ETCD_VERSION } from "../../../api/etcd/header.ts";
import { pageResponse } from "../../../web/pages.ts";
import { PREFLIGHT_CHECK_FLAG, dryRunStartup, isDryRunCheckFlag } from "../../etcd/check.ts";
import { apiOptionsFromFlags } from "../../etcd/client-limits.ts";
import { ETCD_FLAGS_HELP_TEXT } from "../../etcd/flag-help.ts";
import { SUPPORTED_FLAGS, type EtcdFlags, type ParsedEtcdSettings } from "../../etcd/flag-table.ts";
import { dataDirectoryOf } from "../../etcd/flags.ts";
import {
  readEtcdSettings,
  dropRootIfBitnamiDataDirectory,
  warnOfMissingVolume,
} from "../../etcd/image/image-settings.ts";
import { recoveryOrderFromFlags } from "../../etcd/peers/joining-flags.ts";
import { waitForOwnNameAndUrls, type DiscoveredIdentity } from "../../etcd/peers/own-identity.ts";
import { readInitialRootPassword, osInterfaceUsingClusterSecret } from "../../etcd/secrets.ts";
import { statefulSetPlatform } from "../../kubernetes/stateful-set.ts";
import {
  checkFirstStartDiscoveryFlags,
  initialPeerAddresses,
  bootstrapSourceFromFlags,
  prepareEtcdConversion,
  intentFromFlagsWithoutAutoJoin,
} from "../../etcd/initial-cluster.ts";
import { buildClientPorts, buildPeerPortOptions } from "../../etcd/ports.ts";
import { openLogOutputs } from "../../etcd/log-outputs.ts";
import { memberBunTuning } from "../../../base/config/runtime-settings.ts";
import { reexecUnlessBunTuned } from "../../shared/execute-again.ts";
import { verifiesPeerAddressesByDefault, persistPeerAddressCheckSetting } from "../../etcd/source-check.ts";
import { raftTimingFromFlags } from "../../etcd/timing.ts";
import { warnOfIgnoredSettings } from "../../etcd/ignored-settings.ts";
import type { CliCommand } from "../../shared/command.ts";
import { commandHelp } from "../../shared/help.ts";
import { successResult } from "../../shared/result.ts";
import { RAFTKV_VERSION } from "../version.ts";
import { reconcileWithEtcdMemberDir } from "../../../server/placeholder-db.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import { startMember } from "../../../server/lifecycle/member-loop.ts";
import type { AutoJoinIntent } from "../../../server/lifecycle/model/intent.ts";

/** The minimum interval of watch progress notifications, as in etcd. */
const MIN_PROGRESS_NOTIFY_INTERVAL_MS = 100;

export const etcdCommand: CliCommand = {
  name: "etcd",
  summary: "Run one server with the flags and the ports of etcd",
  details: ETCD_FLAGS_HELP_TEXT,
  arguments: {},
  options: { ...SUPPORTED_FLAGS, check: PREFLIGHT_CHECK_FLAG },
  examples: ["etcd --data-dir /var/lib/raftkv", "etcd --check --data-dir /var/lib/etcd"],
  async run(args) {
    if (args.includes("-help")) return successResult(commandHelp(etcdCommand), {});
    if (args.some(isDryRunCheckFlag)) return dryRunStartup(args);
    const settings = readEtcdSettings(args, process.env);
    const { flags } = settings;
    if (flags.version)
      return successResult(`etcd Version: ${ETCD_VERSION}\nRaftKV Version: ${RAFTKV_VERSION}`, {});
    reexecUnlessBunTuned(memberBunTuning());
    dropRootIfBitnamiDataDirectory(flags);
    configureLogging(flags["log-level"], openLogOutputs(flags));
    if (flags["wal-dir"] !== null) {
      createLogger("server").warn(
        "nothing is written to --wal-dir: the log is in --data-dir, which needs the fast disk",
      );
    }
    warnOfIgnoredSettings(settings);
    warnOfMissingVolume(flags);
    return {
      kind: "service",
      name: "server",
      start: async (stop) => ({ ...(await startAsEtcd(settings, stop)), startupMessage: null }),
    };
  },
};

async function startAsEtcd(settings: ParsedEtcdSettings, stop: AbortSignal): Promise<ServingMember> {
  const given = settings.flags;
  const stateDirectory = dataDirectoryOf(given);
  await reconcileWithEtcdMemberDir(new OsFileSystem(), stateDirectory, given["force-new-cluster"]);
  await checkFirstStartDiscoveryFlags(settings, stateDirectory);
  const checksSources = await verifiesPeerAddressesByDefault(stateDirectory);
  const skips = given["peer-skip-client-san-verification"] ?? !checksSources;
  const identity = await waitForOwnNameAndUrls(settings, stop);
  const flags = { ...identity.flags, "peer-skip-client-san-verification": skips };
  const options = await buildMemberOptions(flags, identity, stateDirectory, stop);
  const intent =
    buildAutoJoinIntent(identity) ?? (await intentFromFlagsWithoutAutoJoin(flags, stateDirectory, stop));
  const server = await startMember({
    ...options,
    intent,
    pendingEtcdConversion: await prepareEtcdConversion(flags, stateDirectory),
  });
  if (checksSources) await persistPeerAddressCheckSetting(stateDirectory);
  return server;
}

async function buildMemberOptions(
  flags: EtcdFlags,
  identity: DiscoveredIdentity,
  stateDirectory: string,
  stop: AbortSignal,
): Promise<ServerOptionsWithoutId> {
  const progressMs = flags["watch-progress-notify-interval"];
  const limits = await apiOptionsFromFlags(flags);
  const peers = await buildPeerPortOptions(flags, stateDirectory);
  return {
    ...DEFAULT_OPTIONS,
    system: osInterfaceUsingClusterSecret(identity, process.env) ?? DEFAULT_OPTIONS.system,
    rootPassword: await readInitialRootPassword(flags, process.env),
    refusesClientsWhileAuthDisabled: flags["require-auth"],
    waitsToBecomeStandby: flags["await-standby"],
    restoreFlag: flags.restore,
    keepsRevisions: flags["bump-revision"] === 0,
    hasEtcdFlags: true,
    ...limits,
    ...peers,
    clientPorts: await buildClientPorts(flags, stateDirectory),
    peerAddressesFromFlags: initialPeerAddresses(flags),
    config: configFromEtcdFlags(flags),
    stateDirectory,
    publishedAttributes: {
      name: Buffer.from(flags.name).toString("latin1"),
      clientUrls: (flags["advertise-client-urls"] ?? flags["listen-client-urls"]).map((url) =>
        Buffer.from(formatUrl(url)).toString("latin1"),
      ),
    },
    watchProgressIntervalMs:
      progressMs === 0 ? undefined : Math.max(MIN_PROGRESS_NOTIFY_INTERVAL_MS, progressMs),
    siteAllowlist: { origins: flags.cors ?? [], hosts: flags["host-whitelist"] ?? [] },
    allowsRemotePlaintext: flags.insecure,
    allowsAnonymousAdmin: true,
    isSecretOptional: flags["secret-optional"],
    memberNames: flags["member-names"] ?? [],
    clientCaPath: flags["trusted-ca-file"],
    stopsWhenRemoved: true,
    writesPlaceholderDb: true,
    releaseVersion: RAFTKV_VERSION,
    webPageHandler: pageResponse,
    stop,
  };
}

function buildAutoJoinIntent({ flags, selfAndPeers }: DiscoveredIdentity): AutoJoinIntent | null {
  if (selfAndPeers === null || !flags["auto-join"]) return null;
  const platform = flags["stateful-set"] === null ? null : statefulSetPlatform(flags["stateful-set"]);
  return {
    kind: "automatic",
    ...selfAndPeers,
    platform,
    recoveryOrderText: recoveryOrderFromFlags(flags),
    origin: bootstrapSourceFromFlags(flags),
  };
}

function configFromEtcdFlags(flags: EtcdFlags): Config {
  const { snapshot, ...config } = defaultConfig();
  const raft = raftTimingFromFlags(flags);
  if (flags["election-timeout"] < 5 * flags["heartbeat-interval"]) {
    createLogger("server").warn("--election-timeout should be at least 5 times --heartbeat-interval", {
      ...raft,
    });
  }
  return {
    ...config,
    corruptionCheckIntervalMs: flags["corrupt-check-time"] ?? config.corruptionCheckIntervalMs,
    tracksUsageStatistics: !flags["no-accounting"],
    slowCallThresholds: {
      callMs: flags["warning-unary-request-duration"] || config.slowCallThresholds.callMs,
      applyMs: flags["warning-apply-duration"] || config.slowCallThresholds.applyMs,
    },
    raft,
    retention: retentionOf(flags["auto-compaction-mode"], flags["auto-compaction-retention"]),
    space: { ...config.space, quotaBytes: flags["quota-backend-bytes"] || null },
    snapshot: { ...snapshot, entries: flags["snapshot-count"] || snapshot.entries },
  };
}
