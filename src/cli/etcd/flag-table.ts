/**
 * Lists every flag of etcd 3.4 to 3.7 as supported, ignored or refused. --help and docs/etcd-flags.md are generated
 * from these tables. Names omit the prefix "experimental-", which several flags had before etcd 3.6.
 */
import { COMPACTION_MODES, retentionValueReader } from "../../base/config/retention.ts";
import { goDurationMsReader, oneOf } from "../../base/config/value-reader.ts";
import { RESTORE_OPTIONS } from "../shared/archive/restore-options.ts";
import { booleanFlag, option, type Parameter, type Parameters, type ValuesOf } from "../shared/command.ts";
import { REVISION_BUMP_OPTIONS } from "../shared/revision-bump.ts";
import { nameListReader, filePathReader } from "../shared/values.ts";
import {
  clientUrlsReader,
  goStyleIntegerReader,
  shortTextReader,
  etcdLogLevelReader,
  readerOfTextMatching,
  initialClusterReader,
  corsOriginsReader,
  peerUrlsReader,
  quotaBytesReader,
  textListReader,
  tlsVersionReader,
  authTokenFlagReader,
} from "./flag-values.ts";

export type EtcdFlags = ValuesOf<typeof SUPPORTED_FLAGS>;

export interface ParsedEtcdSettings {
  readonly flags: EtcdFlags;
  /** Maps each given flag to where it was set, such as "--data-dir" or "ETCD_DATA_DIR". */
  readonly sourceByFlag: ReadonlyMap<string, string>;
  /** The ETCD_* variables that match no flag. */
  readonly unknownEnvVariables: readonly string[];
  /** The names of the settings that have no effect, grouped by reason. */
  readonly ignoredFlagsByReason: ReadonlyMap<string, readonly string[]>;
  /** An error that prevents the start only if the member has no data yet; null if there is none. */
  readonly errorIfFirstStart: string | null;
}

function flagEnabledByDefault(help: string): Parameter<boolean> {
  return { ...booleanFlag(help), default: "true" };
}

/** Declares a boolean flag whose value is null when it is not given. */
function nullableBooleanFlag(help: string): Parameter<boolean | null> {
  return { ...booleanFlag(help), read: (text) => (text === null ? null : true) };
}

/** The flags that only RaftKV has. Unlike etcd's flags, they work on the command line even if --config-file is given. */
export const NON_ETCD_FLAGS = {
  insecure: booleanFlag("Not in etcd: let other machines connect without a certificate"),
  "allow-weak-certificates": booleanFlag("Not in etcd: accept certificates with SHA-1 or short keys"),
  rejoin: booleanFlag(
    "Not in etcd: create the files of this member again after its disk was lost, while a majority is running",
  ),
  "no-accounting": booleanFlag('Not in etcd: do not count the load of clients and prefixes for "raftkv top"'),
  "auto-rejoin": booleanFlag(
    "Not in etcd: rejoin without a command if this member has no data, and a running cluster knows it",
  ),
  "auto-join": booleanFlag(
    "Not in etcd: bootstrap, join or rejoin the cluster, with the same flags at all members. --name defaults to the short host name",
  ),
  "stateful-set": option(
    "NAME",
    readerOfTextMatching(/^[a-z\d](?:[a-z\d.-]*[a-z\d])?$/, "the name of a StatefulSet"),
    "Not in etcd: as --auto-join, and follow the size of this StatefulSet, in which the member runs",
  ),
  "replace-cluster": option(
    "ORDER",
    readerOfTextMatching(
      /^[\w-]+(?:@\d{1,15})?(?::(?:restore|empty|force:[^:,]+(?::[^:,]+)?))?$/,
      "an order from the log of a member without a leader, or ID or ID@TERM",
    ),
    "Not in etcd: with --auto-join, replace a lost cluster once, by the order that its members log. ID[@TERM] alone replaces it from --survivor, from --restore, or else by an empty one",
  ),
  survivor: option(
    "NAME[:LOST+LOST]",
    readerOfTextMatching(
      /^[^:,]+(?::[^:,]+)?$/,
      "the name of one member, such as m0, or m0:m1+m2 with the lost members",
    ),
    "Not in etcd: the member whose data --replace-cluster keeps, and the members that are lost for good",
  ),
  "secret-file": option(
    "FILE",
    filePathReader,
    "Not in etcd: the secret with which members without certificates recognise each other, if not in ETCD_CLUSTER_SECRET",
  ),
  "member-names": option(
    "NAMES",
    nameListReader,
    "Not in etcd: also take certificates with these common names or hosts for those of members",
  ),
  "secret-optional": booleanFlag(
    "Not in etcd: take Raft messages without the secret too, while you introduce or replace it",
  ),
  "root-password-file": option(
    "FILE",
    filePathReader,
    "Not in etcd: enable authentication in a new cluster, with this password for root, if not in ETCD_ROOT_PASSWORD",
  ),
  "require-auth": booleanFlag("Not in etcd: refuse clients while authentication is disabled"),
  "await-standby": booleanFlag(
    'Not in etcd: refuse clients of a new cluster until "raftkv follow run" has connected to a peer port',
  ),
  restore: option(
    "FILE|ARCHIVE",
    filePathReader,
    "Not in etcd: bootstrap the cluster with the data of this snapshot or archive",
  ),
  ...RESTORE_OPTIONS,
  ...REVISION_BUMP_OPTIONS,
} satisfies Parameters;

/** The flags that take effect. */
export const SUPPORTED_FLAGS = {
  "config-file": option(
    "FILE",
    filePathReader,
    "Read etcd's settings from this YAML file, and not from flags or variables",
  ),
  name: option("NAME", shortTextReader, "Name of this member", "default"),
  "data-dir": option("DIRECTORY", filePathReader, "Keep the files here instead of in NAME.etcd"),
  "wal-dir": option(
    "DIRECTORY",
    filePathReader,
    "Where etcd has kept its log. RaftKV keeps its own in --data-dir",
  ),
  "listen-client-urls": option("URLS", clientUrlsReader, "Serve clients here", "http://localhost:2379"),
  "listen-client-http-urls": option(
    "URLS",
    clientUrlsReader,
    "Serve HTTP and JSON here, and only gRPC at --listen-client-urls",
  ),
  "enable-grpc-gateway": flagEnabledByDefault("Serve etcd's API as JSON under /v3/"),
  "advertise-client-urls": option(
    "URLS",
    clientUrlsReader,
    "Where clients reach this member, if not where it listens",
  ),
  "listen-peer-urls": option("URLS", peerUrlsReader, "Serve the other members here", "http://localhost:2380"),
  "initial-advertise-peer-urls": option(
    "URLS",
    peerUrlsReader,
    "Where the other members reach this one, if not where it listens",
  ),
  "listen-metrics-urls": option(
    "URLS",
    clientUrlsReader,
    "Also serve /metrics, /health, /livez and /readyz here",
  ),
  "initial-cluster": option(
    "MEMBERS",
    initialClusterReader,
    "All members, as NAME=URL,NAME=URL. If not given, only this one. With --auto-join, also one NAME=URL with {n} in both",
  ),
  "discovery-srv": option("DOMAIN", shortTextReader, "Take the members from the SRV records of this domain"),
  "discovery-srv-name": option("SUFFIX", shortTextReader, "A suffix for the service name in the SRV records"),
  "initial-cluster-state": option(
    "STATE",
    oneOf(["new", "existing"]),
    'Use existing after "raftkv member add" or "etcdctl member add"',
    "new",
  ),
  "initial-cluster-token": option(
    "TEXT",
    shortTextReader,
    "The same for all members of a new cluster",
    "etcd-cluster",
  ),
  "force-new-cluster": booleanFlag("Make this member a cluster of one, with all its data"),
  "max-learners": option("N", goStyleIntegerReader(0), "Refuse to add more learners than this"),
  "max-txn-ops": option("N", goStyleIntegerReader(0), "Refuse transactions with more operations", "128"),
  "max-request-bytes": option(
    "BYTES",
    goStyleIntegerReader(1),
    "Refuse larger writes and transactions",
    "1572864",
  ),
  "auth-token": option(
    "KIND",
    authTokenFlagReader,
    "simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m",
    "simple",
  ),
  "auth-token-ttl": option(
    "SECONDS",
    goStyleIntegerReader(0),
    "Expire a simple token after this idle time. If not given, after 24 hours",
  ),
  "bcrypt-cost": option("N", goStyleIntegerReader(0), "The cost of new password hashes, from 4 to 31", "10"),
  "snapshot-count": option(
    "N",
    goStyleIntegerReader(0),
    "Take a snapshot after this many log entries, or up to an eighth earlier; 0: RaftKV decides",
  ),
  "auto-compaction-mode": option(
    "MODE",
    oneOf(COMPACTION_MODES),
    "Keep history by time or by revisions",
    "periodic",
  ),
  "auto-compaction-retention": option(
    "AMOUNT",
    retentionValueReader,
    "Keep this much history, such as 5m, or 1000 revisions; 0: up to 2,000,000 changes or 8 GiB",
    "0",
  ),
  "quota-backend-bytes": option(
    "BYTES",
    quotaBytesReader,
    "Raise the alarm NOSPACE at this size; 0: never",
    "0",
  ),
  "heartbeat-interval": option(
    "MS",
    goStyleIntegerReader(1, 50_000),
    "Time between the heartbeats of a leader",
    "100",
  ),
  "election-timeout": option(
    "MS",
    goStyleIntegerReader(1, 50_000),
    "Wait this long for a heartbeat, or up to twice as long",
    "1000",
  ),
  "watch-progress-notify-interval": option(
    "DURATION",
    goDurationMsReader,
    "How often idle watches are notified",
    "10m",
  ),
  "corrupt-check-time": option(
    "DURATION",
    goDurationMsReader,
    "How often members compare their data, if not every 5m; 0s: never",
  ),
  "warning-unary-request-duration": option(
    "DURATION",
    goDurationMsReader,
    "Log calls that take this long; 0s: the default",
    "300ms",
  ),
  "warning-apply-duration": option(
    "DURATION",
    goDurationMsReader,
    "Log reads and entries that take this long in the store; 0s: the default",
    "100ms",
  ),
  "log-level": option("LEVEL", etcdLogLevelReader, "Log from this level on", "info"),
  "log-outputs": option(
    "TARGETS",
    textListReader,
    "Log to stderr, stdout or files. default and systemd/journal mean stderr",
    "default",
  ),
  "log-output": option("TARGETS", textListReader, "The name of --log-outputs in etcd 3.4"),
  "log-format": option(
    "FORMAT",
    oneOf(["json", "console"]),
    "json or console. If not given, console at a terminal",
  ),
  "enable-log-rotation": booleanFlag("Begin a new file when the one in --log-outputs is full"),
  "log-rotation-config-json": option(
    "JSON",
    { expected: "JSON", read: (text) => text },
    "With maxsize (100 MiB), maxage in days and maxbackups (0: no limit), localtime and compress",
  ),
  "cert-file": option("FILE", filePathReader, "The certificate for client URLs with https"),
  "key-file": option("FILE", filePathReader, "The key of --cert-file"),
  "trusted-ca-file": option("FILE", filePathReader, "Serve only clients with a certificate of these CAs"),
  "client-cert-auth": booleanFlag("Refuse to start without --trusted-ca-file"),
  "auto-tls": booleanFlag("Create a certificate if there is no --cert-file"),
  "client-cert-file": option(
    "FILE",
    filePathReader,
    "The certificate with which etcd calls its own client port. RaftKV makes no such calls",
  ),
  "client-key-file": option("FILE", filePathReader, "The key of --client-cert-file"),
  "client-crl-file": option(
    "FILE",
    filePathReader,
    "Refuse the clients whose certificates this list revokes",
  ),
  "client-cert-allowed-cn": option(
    "NAMES",
    textListReader,
    "Serve only clients whose certificate has one of these common names",
  ),
  "client-cert-allowed-hostname": option(
    "NAMES",
    textListReader,
    "Serve only clients whose certificate is valid for one of these hosts",
  ),
  "peer-cert-file": option("FILE", filePathReader, "The certificate for connections between members"),
  "peer-key-file": option("FILE", filePathReader, "The key of --peer-cert-file"),
  "peer-trusted-ca-file": option("FILE", filePathReader, "The CAs that sign the certificates of members"),
  "peer-client-cert-auth": booleanFlag("Refuse to start without --peer-trusted-ca-file"),
  "peer-auto-tls": booleanFlag("Create a certificate if there is no --peer-cert-file, and verify no member"),
  "peer-client-cert-file": option(
    "FILE",
    filePathReader,
    "The certificate for calling other members, if not --peer-cert-file",
  ),
  "peer-client-key-file": option("FILE", filePathReader, "The key of --peer-client-cert-file"),
  "peer-crl-file": option("FILE", filePathReader, "Refuse the members whose certificates this list revokes"),
  "peer-cert-allowed-cn": option(
    "NAMES",
    textListReader,
    "Serve only members whose certificate has one of these common names",
  ),
  "peer-cert-allowed-hostname": option(
    "NAMES",
    textListReader,
    "Serve only members whose certificate is valid for one of these hosts",
  ),
  "peer-skip-client-san-verification": nullableBooleanFlag(
    "Do not compare a peer's certificate with its source address. On by default, except in members converted from etcd",
  ),
  "tls-min-version": option(
    "VERSION",
    tlsVersionReader,
    "The oldest version of TLS: TLS1.2 or TLS1.3",
    "TLS1.2",
  ),
  "tls-max-version": option("VERSION", tlsVersionReader, "The newest version of TLS"),
  "cipher-suites": option(
    "NAMES",
    textListReader,
    "Allow only these cipher suites in TLS 1.2, by the names that Go gives them",
  ),
  cors: option("ORIGINS", corsOriginsReader, "Let pages of these origins call the client URLs; *: all"),
  "host-whitelist": option(
    "HOSTS",
    textListReader,
    "Without TLS, answer only HTTP requests for these hosts; *: all",
  ),
  version: booleanFlag("Print the version of etcd whose API this is"),
  ...NON_ETCD_FLAGS,
} satisfies Parameters;

export interface IgnoredFlagGroup {
  readonly reason: string;
  /** Flags with a value. */
  readonly valueFlags?: readonly string[];
  /** Flags that are true or false. */
  readonly booleanFlags?: readonly string[];
  /** Names in --feature-gates. */
  readonly featureGates?: readonly string[];
}

/** Flags that are accepted but ignored. Each is logged with its reason. */
export const IGNORED_FLAGS: readonly IgnoredFlagGroup[] = [
  {
    reason: "RaftKV has no bbolt database, and frees space by itself",
    valueFlags: [
      "backend-batch-interval",
      "backend-batch-limit",
      "backend-bbolt-freelist-type",
      "bootstrap-defrag-threshold-megabytes",
      "compaction-batch-limit",
      "compaction-sleep-interval",
    ],
    booleanFlags: ["memory-mlock", "stop-grpc-service-on-defrag", "txn-mode-write-with-shared-buffer"],
    featureGates: ["StopGRPCServiceOnDefrag", "TxnModeWriteWithSharedBuffer"],
  },
  {
    reason: "RaftKV decides how much of its log and how many snapshots it keeps",
    valueFlags: ["max-snapshots", "max-wals", "snapshot-catch-up-entries", "snapshot-catchup-entries"],
  },
  { reason: "every write is synced before it is acknowledged", booleanFlags: ["unsafe-no-fsync"] },
  {
    reason: "files are always checked, and members compare their data every --corrupt-check-time",
    valueFlags: ["compact-hash-check-time"],
    booleanFlags: ["compact-hash-check-enabled", "initial-corrupt-check"],
    featureGates: ["CompactHashCheck", "InitialCorruptCheck"],
  },
  {
    reason: "the remaining time of long leases is always saved",
    booleanFlags: ["enable-lease-checkpoint", "enable-lease-checkpoint-persist"],
    featureGates: ["LeaseCheckpoint", "LeaseCheckpointPersist"],
  },
  {
    reason: "elections always begin with a pre-vote, as soon as a majority has started",
    booleanFlags: ["initial-election-tick-advance", "pre-vote"],
  },
  { reason: "changes of members are always checked", booleanFlags: ["strict-reconfig-check"] },
  {
    reason: "RaftKV manages its connections and queues by itself",
    valueFlags: [
      "grpc-keepalive-interval",
      "grpc-keepalive-min-time",
      "grpc-keepalive-timeout",
      "max-concurrent-streams",
      "raft-read-timeout",
      "raft-write-timeout",
    ],
    booleanFlags: ["socket-reuse-address", "socket-reuse-port"],
    featureGates: ["FastLeaseKeepAlive", "PriorityRequest", "SetMemberLocalAddr"],
  },
  { reason: "certificates of --auto-tls last ten years", valueFlags: ["self-signed-cert-validity"] },
  {
    reason: "there is one logger, and one set of metrics",
    valueFlags: ["log-package-levels", "logger", "metrics"],
    booleanFlags: ["debug"],
  },
  {
    reason: "RaftKV has neither Go's profiler nor tracing",
    valueFlags: [
      "distributed-tracing-address",
      "distributed-tracing-instance-id",
      "distributed-tracing-sampling-rate",
      "distributed-tracing-service-name",
    ],
    booleanFlags: ["enable-distributed-tracing", "enable-pprof"],
  },
  {
    reason: "the way back to etcd is a snapshot, not a downgrade",
    valueFlags: ["downgrade-check-time"],
    booleanFlags: ["next-cluster-version-compatible"],
  },
  {
    reason: "as in etcd 3.6, the API v2 is not served: clients must use v3",
    valueFlags: ["enable-v2v3", "v2-deprecation"],
    booleanFlags: ["enable-v2"],
  },
  {
    reason: "they only tune discovery or the proxy, which are refused",
    valueFlags: [
      ...[
        "cacert",
        "cert",
        "dial-timeout",
        "fallback",
        "keepalive-time",
        "keepalive-timeout",
        "key",
        "password",
        "proxy",
        "request-timeout",
        "user",
      ].map((name) => `discovery-${name}`),
      ...["dial-timeout", "failure-wait", "read-timeout", "refresh-interval", "write-timeout"].map(
        (name) => `proxy-${name}`,
      ),
    ],
    booleanFlags: ["discovery-insecure-skip-tls-verify", "discovery-insecure-transport"],
  },
  { reason: "none of the gates has a meaning", featureGates: ["AllAlpha", "AllBeta"] },
  {
    reason: "etcd ignores them, too",
    booleanFlags: [
      "cluster-active-size",
      "cluster-remove-delay",
      "cluster-sync-interval",
      "config",
      "force",
      "max-result-buffer",
      "max-retry-attempts",
      "peer-election-timeout",
      "peer-heartbeat-interval",
      "retry-interval",
      "snapshot",
      "test.coverprofile",
      "test.outputdir",
      "v",
      "vv",
    ],
  },
];

export interface RefusedFlagGroup {
  readonly whatToDoInstead: string;
  readonly valueFlags?: readonly string[];
  /** Values that disable the unsupported feature. A flag with such a value is not refused. */
  readonly valuesThatDisableFeature?: readonly string[];
  /** If set, only a member without data refuses the flags. A member that has data ignores them, and logs this reason. */
  readonly whyIgnoredIfDataExists?: string;
  readonly subcommands?: readonly string[];
}

/** Unsupported flags and subcommands that prevent the member from starting. */
export const REFUSED_FLAGS: readonly RefusedFlagGroup[] = [
  {
    whatToDoInstead:
      "list the members in --initial-cluster, or use --discovery-srv. A member that has data only warns",
    whyIgnoredIfDataExists: "discovery is not supported, and a member that has data does not need it",
    valueFlags: ["discovery", "discovery-endpoints", "discovery-token"],
  },
  {
    whatToDoInstead:
      "give clients the URLs of the members, each of which serves every call, or keep etcd's own program for this",
    valueFlags: ["proxy"],
    // A YAML parser may read `proxy: off` as false.
    valuesThatDisableFeature: ["off", "false"],
    subcommands: ["gateway", "grpc-proxy"],
  },
];
