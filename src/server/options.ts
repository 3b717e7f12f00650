/**
 * The options that decide how a server runs. `raftkv --mode server`, `raftkv etcd` and the servers that a frontend
 * starts differ only in these values. Give a new option a default in DEFAULT_OPTIONS, so that only the commands that
 * set it must change.
 */
import type { ServerMetrics } from "../api/metrics/server-metrics.ts";
import type { FsyncMonitor } from "../api/metrics/sync-watch.ts";
import type { CertificateExpiryMonitor } from "../net/certificate-watch.ts";
import type { X509Certificate } from "node:crypto";
import type { Authenticator } from "../auth/identity.ts";
import type { ByteString } from "../base/byte-string.ts";
import type { Config } from "../base/config/config.ts";
import type { PeerAddress } from "../base/config/peers.ts";
import type { Logger } from "../base/observability/logger.ts";
import type { MemberAddressBook } from "../net/member-addresses.ts";
import type { MemberId } from "../engine/raft/entry.ts";
import type { Dialer } from "../net/dialer.ts";
import type { ServerTls } from "../net/grpc/tls/tls-port.ts";
import type { WebPageHandler } from "../api/http/http-service.ts";
import { EMPTY_SITE_ALLOWLIST, type SiteAllowlist } from "../api/http/other-sites.ts";
import type { PublishedAttributes } from "../api/members.ts";
import { DEFAULT_REQUEST_LIMITS, type RequestLimits } from "../net/requests/request-limits.ts";
import { DEFAULT_BCRYPT_COST } from "../auth/passwords.ts";
import type { TokenOptions } from "../auth/tokens.ts";
import { REAL_OPERATING_SYSTEM, type OperatingSystem } from "./system.ts";
import type { ListeningPorts } from "./open-ports.ts";
import type { ExpectedPeers } from "./access/expected-peers.ts";
import type { ConvertedMembers } from "../etcd-files/converted-cluster.ts";
import type { EtcdDirectory } from "../etcd-files/data-directory.ts";
import type { ClientActionAuditor } from "../api/journal/audit.ts";
import type { Journal } from "../api/journal/journal.ts";
import type { ClientRefusals } from "./access/client-refusals.ts";
import type { IncidentTracker } from "./recording/incidents.ts";
import type { CallingClusterTracker } from "./lifecycle/facts/callers.ts";
import { type StartupIntent, EXISTING_FILES_ONLY_INTENT } from "./lifecycle/model/intent.ts";

export interface PendingEtcdConversion extends ConvertedMembers {
  /** etcd's open data directory, which `convert` closes. */
  readonly etcdDirectory: EtcdDirectory;
}

/** The options that have no default. */
interface RequiredServerOptions {
  /** The configured timeouts, limits and sizes. */
  readonly config: Config;
  readonly id: MemberId;
  readonly stateDirectory: string;
  /** The peer port, which also serves clients. */
  readonly peerListenOptions: PeerListenOptions;
  /** Opens the connections to other servers. */
  readonly dialer: Dialer;
  readonly releaseVersion: string;
  /** The dashboard and the playground. */
  readonly webPageHandler: WebPageHandler;
  /** Aborts a start that is still waiting for other servers. */
  readonly stop: AbortSignal;
}

interface ServerOptionsThatHaveDefaults {
  /** Whether other machines can connect without TLS, in which case only a given secret authenticates remote peers. */
  readonly allowsRemotePlaintext: boolean;
  /**
   * Whether any client may manage the cluster while authentication is disabled. If false, a cluster with TLS allows
   * that only to a client whose certificate identifies it as root.
   */
  readonly allowsAnonymousAdmin: boolean;
  /** --client-auth false: clients need no certificate, but those without one must log in. */
  readonly distrustsAnonymousClients: boolean;
  /** --secret-optional: the member proves its secret, but does not demand it from the others yet. */
  readonly isSecretOptional: boolean;
  /** --member-names: the common names and hosts whose certificates count as members'. */
  readonly memberNames: readonly string[];
  /** The file with the CAs that sign the certificates of clients. A peer CA that is not among them signs only members. */
  readonly clientCaPath: string | null;
  /** Whether the flags allow the member to bootstrap, join, rejoin or force a cluster. */
  readonly intent: StartupIntent;
  /** etcd's files in the data directory, which are converted before the member starts. null if there are none. */
  readonly pendingEtcdConversion: PendingEtcdConversion | null;
  /** The value of --restore, even if the member ends up not restoring anything. */
  readonly restoreFlag: string | null;
  /** --bump-revision 0: a start from a copy, or from files that etcdutl has restored, lets no revision jump. */
  readonly keepsRevisions: boolean;
  /** Whether the server was started with etcd's flags. This only affects which flags its messages suggest. */
  readonly hasEtcdFlags: boolean;
  readonly system: OperatingSystem;
  /** The ports for clients and metrics, in addition to the peer port. */
  readonly clientPorts: readonly ClientPort[];
  /** The allowed Origin and Host headers of HTTP requests. */
  readonly siteAllowlist: SiteAllowlist;
  /** This server's name and client URLs in the member list. They default to "server-ID" and the address of the peer port. */
  readonly publishedAttributes: Partial<PublishedAttributes>;
  /** The addresses ("host:port") of the other members, as given in the flags. */
  readonly peerAddressesFromFlags: readonly string[];
  /** Address overrides for peers that this server cannot reach at their listed address, such as those behind a tunnel. */
  readonly peerAddressOverrides: readonly PeerAddress[];
  /** The file with the cluster's shared secret. If null, the server uses the copy in its state directory (shared-secret.ts). */
  readonly clusterSecretPath: string | null;
  /**
   * This member's peer certificate. `isPeerCertificate` normally requires serverAuth in a caller's extended key usage,
   * but relaxes that rule if this certificate lacks serverAuth too.
   */
  readonly ownCertificate: X509Certificate | null;
  /** Whether the server ends by itself when it has been removed from its cluster. */
  readonly stopsWhenRemoved: boolean;
  /** Whether the data directory gets a placeholder for etcd's `member` directory (placeholder-db.ts). */
  readonly writesPlaceholderDb: boolean;
  readonly requestLimits: RequestLimits;
  /** The limit on learners that are added through etcd's API. The leader's value applies. */
  readonly maxLearners: number;
  /** The settings for authentication tokens. The default lifetime comes from `config`. */
  readonly tokens: TokenOptions & { readonly lifetimeMs?: number };
  /** The bcrypt cost of new password hashes, from 4 to 31. */
  readonly bcryptCost: number;
  /**
   * If set, a new cluster gives the user "root" this password, and enables authentication (membership/root-user.ts). An
   * Error says why the password is unusable. A new cluster then serves no client.
   */
  readonly rootPassword: ByteString | Error | null;
  /** --require-auth: clients are refused whenever authentication is disabled. */
  readonly refusesClientsWhileAuthDisabled: boolean;
  /** Whether a new cluster refuses clients until it is a standby. */
  readonly waitsToBecomeStandby: boolean;
  /** Whether etcd's API is also served as JSON. */
  readonly servesJson: boolean;
  /** How often idle watches get a progress notification; undefined: the default of the watch service. */
  readonly watchProgressIntervalMs: number | undefined;
}

export interface ServerOptions extends RequiredServerOptions, ServerOptionsThatHaveDefaults {}

/** The server options without the member id, for use before the id is read from disk or obtained from the cluster. */
export type ServerOptionsWithoutId = Omit<ServerOptions, "id">;

/** The process-wide components that all startup stages share. */
export interface MemberComponents {
  readonly system: OperatingSystem;
  readonly options: ServerOptions;
  readonly listeningPorts: ListeningPorts;
  readonly callingClusterTracker: CallingClusterTracker;
  readonly clientRefusals: ClientRefusals;
  readonly expectedPeers: ExpectedPeers;
  /** Settles when the member has ended. */
  readonly ended: PromiseWithResolvers<void>;
  /** A random id that distinguishes this process from another one running as the same member. */
  readonly processId: string;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly journal: Journal;
  readonly audit: ClientActionAuditor;
  readonly incidents: IncidentTracker;
  readonly fsyncMonitor: FsyncMonitor;
  readonly certificateMonitor: CertificateExpiryMonitor;
  readonly addresses: MemberAddressBook;
  readonly authenticator: Authenticator;
  /** The absolute path of the shared secret's file. */
  readonly clusterSecretPath: string;
}

export const DEFAULT_OPTIONS: ServerOptionsThatHaveDefaults = {
  system: REAL_OPERATING_SYSTEM,
  intent: EXISTING_FILES_ONLY_INTENT,
  pendingEtcdConversion: null,
  restoreFlag: null,
  keepsRevisions: false,
  hasEtcdFlags: false,
  clientPorts: [],
  siteAllowlist: EMPTY_SITE_ALLOWLIST,
  publishedAttributes: {},
  peerAddressesFromFlags: [],
  peerAddressOverrides: [],
  clusterSecretPath: null,
  ownCertificate: null,
  allowsRemotePlaintext: false,
  allowsAnonymousAdmin: false,
  distrustsAnonymousClients: false,
  isSecretOptional: false,
  memberNames: [],
  clientCaPath: null,
  stopsWhenRemoved: false,
  writesPlaceholderDb: false,
  requestLimits: DEFAULT_REQUEST_LIMITS,
  maxLearners: Infinity,
  tokens: {},
  bcryptCost: DEFAULT_BCRYPT_COST,
  rootPassword: null,
  refusesClientsWhileAuthDisabled: false,
  waitsToBecomeStandby: false,
  servesJson: true,
  watchProgressIntervalMs: undefined,
};

/**
 * Where the peer port listens. The first host must be an address of this machine. Later hosts that are not addresses of
 * this machine are skipped.
 */
export interface PeerListenOptions {
  readonly hosts: readonly string[];
  readonly port: number;
  /** Whether the address comes from config.ini instead of --listen. */
  readonly isAddressFromConfigFile: boolean;
  readonly tls: ServerTls | null;
  /** Additional peer ports, which differ from the main one in their port number or scheme (http or https). */
  readonly additionalPorts?: readonly Pick<ClientPort, "hosts" | "port" | "tls">[];
}

/** A port for clients or metrics. It does not serve peer RPCs, and each certificate names a user there. */
export interface ClientPort extends Pick<PeerListenOptions, "hosts" | "port"> {
  readonly tls: ServerTls | null;
  /** What the port serves. "http" includes the JSON API, and "metrics" includes the health checks. */
  readonly serves: "all" | "grpc" | "http" | "metrics";
}
