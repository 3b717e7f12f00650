/** Converts etcd's --listen-*-urls and TLS flags to the settings of the peer and client listeners. */
import { X509Certificate } from "node:crypto";
import { RaftKvError } from "../../base/errors.ts";
import { isLoopback } from "../../base/loopback.ts";
import { formatUrl, listenHosts, ensureSlashInSocketPath, type ServerUrl } from "../../base/config/peers.ts";
import { throttledConnectionLogger } from "../../base/observability/connection-log.ts";
import { createLogger } from "../../base/observability/logger.ts";
import { readPem } from "../../net/grpc/tls/tls-pem.ts";
import { Dialer } from "../../net/dialer.ts";
import { OS_NAME_SERVICE } from "../../net/dialing/os-network.ts";
import type { ClientTls } from "../../net/grpc/client/client-socket.ts";
import { MISSING_SIGNATURE_USAGE_MESSAGE } from "../../net/grpc/socket-problem.ts";
import { lacksDigitalSignatureUsage } from "../../net/grpc/tls/x509-fields.ts";
import type { ServerTls } from "../../net/grpc/tls/tls-port.ts";
import { certificateMatchesRemoteAddress } from "../../net/grpc/tls/tls-source.ts";
import { PeerUrlSelector } from "../../net/peer-urls.ts";
import { loadServerTls, loadClientTls, requiresClientCertificates } from "../../net/tls.ts";
import type { ClientPort, ServerOptions } from "../../server/options.ts";
import { UsageError } from "../shared/result.ts";
import {
  hasCa,
  tlsProtocolFromFlags,
  certificateRestrictionFlags,
  tlsOptions,
  type TlsFlagPrefix,
} from "./tls-flags.ts";
import type { EtcdFlags } from "./flag-table.ts";
import { describeValidHosts } from "../../net/grpc/tls/tls-admission.ts";

const log = createLogger("server", "tls");

type PeerOptions = Pick<ServerOptions, "peerListenOptions" | "dialer" | "ownCertificate">;

interface PeerTls {
  readonly serverSide: ServerTls;
  readonly clientSide: ClientTls;
  readonly ownCertificate: X509Certificate;
}

/**
 * Returns the settings of the peer listener, and the dialer for calling other members. Rejects with UsageError or
 * RaftKvError.
 */
export async function buildPeerPortOptions(flags: EtcdFlags, directory: string): Promise<PeerOptions> {
  const urls = flags["listen-peer-urls"];
  checkUnauthenticatedExposure(flags, "peer-", urls);
  // With several peer ports, one is the main port, and the rest go into `further`. Choose the advertised port as the
  // main one, because peers already call it while this member is bootstrapping or joining.
  const [advertised = urls[0]] = flags["initial-advertise-peer-urls"] ?? [];
  const { port, isTls } = urls.find((url) => hasSamePortAndScheme(url, advertised)) ?? urls[0];
  const isMain = (url: ServerUrl): boolean => hasSamePortAndScheme(url, { port, isTls });
  const initial = flags["initial-cluster"] ?? [];
  // A member that listens on http still needs its certificate to call peers that have moved to https.
  const hasCertificate =
    flags["peer-auto-tls"] || (flags["peer-cert-file"] !== null && hasCa(flags, "peer-"));
  const hosts = (): ReturnType<PeerUrlSelector["hosts"]> => chosen.hosts();
  const peer = hasCertificate || urls.some(hasTls) ? await peerTls(flags, directory, hosts) : null;
  const tls = peer?.serverSide ?? null;
  const chosen: PeerUrlSelector = new PeerUrlSelector(
    initial,
    isTls,
    tls !== null,
    flags["initial-advertise-peer-urls"] ?? urls,
  );
  const further = urls
    .filter((url) => !isMain(url))
    .map((url) => ({ hosts: hostsToBind([url], urls), port: url.port, tls: url.isTls ? tls : null }));
  return {
    peerListenOptions: {
      hosts: hostsToBind(urls.filter(isMain), urls),
      port,
      tls: isTls ? tls : null,
      isAddressFromConfigFile: false,
      additionalPorts: further,
    },
    dialer: new Dialer(peer?.clientSide ?? null, chosen),
    ownCertificate: peer?.ownCertificate ?? null,
  };
}

/** Builds the TLS settings for incoming and outgoing peer connections. `hosts` returns the members' hosts. */
async function peerTls(
  flags: EtcdFlags,
  directory: string,
  hosts: PeerUrlSelector["hosts"],
): Promise<PeerTls> {
  const verifies = hasCa(flags, "peer-");
  if (!verifies && flags["peer-cert-file"] !== null) {
    throw new UsageError("--peer-cert-file needs --peer-trusted-ca-file");
  }
  const skipsSources = flags["peer-skip-client-san-verification"] === true;
  const options = {
    ...(await tlsOptions(flags, "peer-", directory)),
    sourceRefusal: skipsSources
      ? undefined
      : (certificate: X509Certificate, address: string) =>
          whyCertDoesNotMatchCallerAddress(certificate, address, hosts()),
  };
  const files = {
    ...options.files,
    cert: flags["peer-client-cert-file"] ?? options.files.cert,
    key: flags["peer-client-key-file"] ?? options.files.key,
  };
  const outgoing = loadClientTls(
    { ...options, files, trustsAnyServer: !verifies },
    throttledConnectionLogger(log, "connection failed"),
  );
  const incoming = loadServerTls(options, verifies);
  // The loop below checks that each certificate's keyUsage allows digital signatures. It deliberately ignores
  // extendedKeyUsage: openssl omits that extension by default, and etcd accepts certificates without it.
  const ownCertificate = readCertificate(files.cert);
  const callsWithTls = flags["initial-cluster"]?.some(({ name, isTls }) => isTls && name !== flags.name);
  for (const path of new Set([options.files.cert, files.cert])) {
    if (!lacksDigitalSignatureUsage(readCertificate(path))) continue;
    const problem = `other members cannot accept ${path}: ${MISSING_SIGNATURE_USAGE_MESSAGE}`;
    if (callsWithTls === true) throw new RaftKvError("failedPrecondition", problem);
    log.warn(problem);
  }
  return { serverSide: incoming, clientSide: outgoing, ownCertificate };
}

async function whyCertDoesNotMatchCallerAddress(
  certificate: X509Certificate,
  address: string,
  hosts: ReturnType<PeerUrlSelector["hosts"]>,
): Promise<string | null> {
  if (await certificateMatchesRemoteAddress(certificate, address, hosts, OS_NAME_SERVICE)) return null;
  const how = "add that address to it, or start this member with --peer-skip-client-san-verification";
  return `the certificate is not for ${address}, where the connection comes from: ${describeValidHosts(certificate)}; ${how}`;
}

/** Returns the ports for clients and for monitoring. Rejects with UsageError and RaftKvError. */
export async function buildClientPorts(flags: EtcdFlags, directory: string): Promise<readonly ClientPort[]> {
  const clients = flags["listen-client-urls"];
  const [http, metrics] = [flags["listen-client-http-urls"] ?? [], flags["listen-metrics-urls"] ?? []];
  checkClientUrls(flags);
  const all = [...clients, ...http, ...metrics];
  const tls = all.some(({ isTls }) => isTls) ? await clientPortTls(flags, directory) : null;
  // Validate cipher suites even without TLS, as etcd does.
  if (tls === null) tlsProtocolFromFlags(flags);
  const portsOf = (urls: readonly ServerUrl[], serves: ClientPort["serves"]): readonly ClientPort[] =>
    // Group the URLs by address, because one port can serve both http and https.
    Array.from(Map.groupBy(urls, withoutScheme).values(), (same) => ({
      hosts: hostsToBind(same.slice(0, 1), all),
      port: same[0]?.port ?? 0,
      tls: tls !== null && same.some(hasTls) ? { ...tls, allowsPlain: !same.every(hasTls) } : null,
      serves,
    }));
  return [
    ...portsOf(clients, http.length === 0 ? "all" : "grpc"),
    ...portsOf(http, "http"),
    ...portsOf(metrics, "metrics"),
  ];
}

/**
 * Validates the peer port flags like `buildPeerPortOptions`, without creating a certificate. Resolves to whether peers must present
 * a certificate.
 */
export async function checkPeerPortAndDetectAuth(flags: EtcdFlags, directory: string): Promise<boolean> {
  if (!usesAutoTls(flags, "peer-"))
    return requiresClientCertificates((await buildPeerPortOptions(flags, directory)).peerListenOptions);
  checkUnauthenticatedExposure(flags, "peer-", flags["listen-peer-urls"]);
  return false;
}

/** Validates the client port flags like `buildClientPorts`, without creating a certificate. */
export async function checkClientPorts(flags: EtcdFlags, directory: string): Promise<void> {
  if (!usesAutoTls(flags, "")) return void (await buildClientPorts(flags, directory));
  checkClientUrls(flags);
  tlsProtocolFromFlags(flags);
}

function usesAutoTls(flags: EtcdFlags, side: TlsFlagPrefix): boolean {
  return flags[`${side}auto-tls`] && flags[`${side}cert-file`] === null;
}

function checkClientUrls(flags: EtcdFlags): void {
  const [clients, http] = [flags["listen-client-urls"], flags["listen-client-http-urls"] ?? []];
  checkUnauthenticatedExposure(flags, "", [...clients, ...http]);
  const shared = http.find((url) => clients.some((other) => withoutScheme(other) === withoutScheme(url)));
  if (shared !== undefined) {
    throw new UsageError(
      `--listen-client-urls and --listen-client-http-urls both have ${withoutScheme(shared)}`,
    );
  }
}

async function clientPortTls(flags: EtcdFlags, directory: string): Promise<ServerTls> {
  const options = await tlsOptions(flags, "", directory);
  const tls = loadServerTls(options, hasCa(flags, ""));
  const { cert } = options.files;
  if (lacksDigitalSignatureUsage(readCertificate(cert))) {
    log.warn(
      `some clients refuse ${cert}, and a client with such a certificate is refused: ${MISSING_SIGNATURE_USAGE_MESSAGE}`,
    );
  }
  return tls;
}

function readCertificate(path: string): X509Certificate {
  return new X509Certificate(readPem(path));
}

function hasTls(url: ServerUrl): boolean {
  return url.isTls;
}

function hasSamePortAndScheme(a: ServerUrl, b: Pick<ServerUrl, "port" | "isTls">): boolean {
  return a.port === b.port && a.isTls === b.isTls;
}

function withoutScheme(url: ServerUrl): string {
  return formatUrl(url).replace(/^\w+:\/\//, "");
}

/**
 * Returns the hosts to bind for `urls`. "localhost" normally means 127.0.0.1 and ::1, but ::1 is omitted if another URL
 * in `all` binds it on the same port.
 */
function hostsToBind(urls: readonly ServerUrl[], all: readonly ServerUrl[]): readonly string[] {
  return urls.flatMap(({ host, port, socketPath }) => {
    if (socketPath !== undefined) return [ensureSlashInSocketPath(socketPath)];
    if (host === "0.0.0.0") return ["::"];
    if (host !== "localhost") return [host];
    const hasIpv6 = all.some((other) => other.host === "::1" && other.port === port);
    return hasIpv6 ? ["127.0.0.1"] : listenHosts(host);
  });
}

/**
 * Throws RaftKvError "failedPrecondition" if other machines can connect without a certificate. With --insecure, only
 * logs a warning.
 */
function checkUnauthenticatedExposure(
  flags: EtcdFlags,
  side: TlsFlagPrefix,
  urls: readonly ServerUrl[],
): void {
  const open = urls.filter(({ host, isTls }) => !isLoopback(host) && !(isTls && hasCa(flags, side)));
  for (const url of open.map(formatUrl)) {
    const what = `other machines can connect to ${url} without a certificate`;
    const how = `use https with --${side}trusted-ca-file, or allow it with --insecure or ETCD_INSECURE=true`;
    if (!flags.insecure) throw new RaftKvError("failedPrecondition", `${what}: ${how}`);
    log.warn(`insecure: ${what}`);
  }
  const [given, plain] = [
    certificateRestrictionFlags(flags, side),
    urls.filter((url) => !url.isTls).map(formatUrl),
  ];
  if (given.length > 0 && plain.length > 0) {
    log.warn("URLs without TLS ask for no certificate", { urls: plain, despite: given });
  }
}
