/** Turns etcd's URLs and TLS flags into ports. As in etcd, clients and members have certificates and CAs of their own. */
import { X509Certificate } from "node:crypto";
import { existsSync, readFileSync } from "node:fs";
import { RaftKvError } from "../../base/errors.ts";
import { isLoopback } from "../../base/loopback.ts";
import { formatUrl, listenHosts, type ServerUrl } from "../../base/config/peers.ts";
import { connectionLog } from "../../base/observability/connection-log.ts";
import { createLogger } from "../../base/observability/logger.ts";
import { acceptServersLike } from "../../auth/identity.ts";
import { connectWithTls, listenWithTls, serverTls, type TlsOptions } from "../../net/tls.ts";
import type { ClientPort, Listening } from "../../server/options.ts";
import { makeDirectoryDurably, replaceFile } from "../../engine/storage/durable-files.ts";
import { OsFileSystem } from "../../engine/storage/os-file-system.ts";
import { createCa, createCertificate } from "../shared/certificates.ts";
import { UsageError } from "../shared/result.ts";
import type { Flags } from "./flags.ts";

/** The prefix of the flags for clients, and for members. */
type Side = "" | "peer-";

const AUTO_TLS_DAYS = 3650;

const log = createLogger("server", "tls");

/** Configures TLS between the members, and returns where they connect. Rejects with UsageError and RaftKvError. */
export async function peerPort(flags: Flags, directory: string): Promise<Listening> {
  const urls = flags["listen-peer-urls"];
  const [{ port, isTls }] = urls;
  const all = [...urls, ...(flags["initial-cluster"] ?? [])];
  if (urls.some((url) => url.port !== port) || all.some((url) => url.isTls !== isTls)) {
    throw new UsageError(
      "--listen-peer-urls must have one port, and the same scheme as all URLs in --initial-cluster",
    );
  }
  checkReach(flags, "peer-", urls);
  if (hasCa(flags, "") && !(isTls && hasCa(flags, "peer-"))) {
    log.warn("the peer port serves the keys without a certificate: use https with --peer-trusted-ca-file");
  }
  if (isTls) {
    const verifies = hasCa(flags, "peer-");
    if (!verifies && flags["peer-cert-file"] !== null)
      throw new UsageError("--peer-cert-file needs --peer-trusted-ca-file");
    const options = await tlsOptions(flags, "peer-", directory);
    listenWithTls(options, verifies);
    // etcd accepts certificates without an extended key usage, which openssl creates by default.
    if (options.files.cert !== null) acceptServersLike(new X509Certificate(readFileSync(options.files.cert)));
    connectWithTls({ ...options, trustsAnyServer: !verifies }, connectionLog(log, "connection failed"));
  }
  return { hosts: hostsOf(urls), port, byDefault: false };
}

/** Returns the ports for clients and for monitoring. Rejects with UsageError and RaftKvError. */
export async function clientPorts(flags: Flags, directory: string): Promise<readonly ClientPort[]> {
  const [clients, metrics] = [flags["listen-client-urls"], flags["listen-metrics-urls"] ?? []];
  checkReach(flags, "", clients);
  const urls = [...clients, ...metrics];
  const tls = urls.some(({ isTls }) => isTls)
    ? serverTls(await tlsOptions(flags, "", directory), hasCa(flags, ""))
    : null;
  return urls.map((url) => ({
    hosts: hostsOf([url]),
    port: url.port,
    tls: url.isTls ? tls : null,
    servesApi: clients.includes(url),
    trustsServerCertificates: false,
  }));
}

function hostsOf(urls: readonly ServerUrl[]): readonly string[] {
  return urls.flatMap(({ host }) =>
    host === "localhost" || host === "0.0.0.0" ? listenHosts(host) : [host],
  );
}

function hasCa(flags: Flags, side: Side): boolean {
  return flags[`${side}trusted-ca-file`] !== null;
}

/** Throws RaftKvError "failedPrecondition" if other machines can connect without a certificate, unless that is allowed. */
function checkReach(flags: Flags, side: Side, urls: readonly ServerUrl[]): void {
  const open = urls.filter(({ host, isTls }) => !isLoopback(host) && !(isTls && hasCa(flags, side)));
  for (const url of open.map(formatUrl)) {
    const what = `other machines can connect to ${url} without a certificate`;
    const how = `use https with --${side}trusted-ca-file, or allow it with --insecure or ETCD_INSECURE=true`;
    if (!flags.insecure) throw new RaftKvError("failedPrecondition", `${what}: ${how}`);
    log.warn(`insecure: ${what}`);
  }
}

async function tlsOptions(flags: Flags, side: Side, directory: string): Promise<TlsOptions> {
  if (flags[`${side}client-cert-auth`] && !hasCa(flags, side)) {
    throw new UsageError(`--${side}client-cert-auth needs --${side}trusted-ca-file`);
  }
  let [cert, key] = [flags[`${side}cert-file`], flags[`${side}key-file`]];
  if (cert === null && flags[`${side}auto-tls`]) cert = key = await autoCertificate(directory);
  if (cert === null || key === null) {
    throw new UsageError(`https needs --${side}cert-file and --${side}key-file, or --${side}auto-tls`);
  }
  return {
    // Without a CA nothing is verified, so any certificate can stand in for one.
    files: { cert, key, ca: flags[`${side}trusted-ca-file`] ?? cert },
    allowsPlain: false,
    onProblem: (problem) => log.error("new certificates are not used", { problem }),
  };
}

/** Returns the path of a file with a certificate that nobody can verify, and its key. */
async function autoCertificate(directory: string): Promise<string> {
  const path = `${directory}/auto-tls.pem`;
  if (existsSync(path)) return path;
  const { cert, key } = await createCertificate(await createCa(), {
    name: "etcd",
    hosts: ["localhost"],
    days: AUTO_TLS_DAYS,
  });
  const fs = new OsFileSystem();
  await makeDirectoryDurably(fs, directory);
  await replaceFile(fs, path, Buffer.from(cert + key));
  return path;
}
