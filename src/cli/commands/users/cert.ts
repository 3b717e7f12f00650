/** `raftkv cert …`: certificates for TLS. */
import { X509Certificate } from "node:crypto";
import { isIPv6 } from "node:net";
import { join } from "node:path";
import { RaftKvError } from "../../../base/errors.ts";
import { isPeerCertificate } from "../../../auth/member-certificates.ts";
import { timestampedSetAsidePath } from "../../../frontend/supervisor/stopped-servers.ts";
import { writeOutputFile } from "../../../backup/output-file.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { certificateIdOf } from "../../../net/grpc/tls/certificate-id.ts";
import { commonNameOf } from "../../../net/grpc/tls/tls-admission.ts";
import { pemText } from "../../../net/grpc/tls/tls-pem.ts";
import { makeDirectoryDurably } from "../../../engine/storage/fs/durable-files.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import {
  createCa,
  createCertificate,
  type CertificateWithKey,
  type CertificateSubject,
} from "../../shared/certificates.ts";
import { argument, defineCommand, option } from "../../shared/command.ts";
import { successResult, type CliResult } from "../../shared/result.ts";
import { clientCertificateNameReader, directoryPathReader, hostListReader } from "../../shared/values.ts";
import { IGNORED_CONNECTION_OPTIONS } from "../../shared/connection/connection-options.ts";

const CA_DIRECTORY = "ca";
const CA_CERT_PATH = join(CA_DIRECTORY, "ca.crt");
const CA_KEY_PATH = join(CA_DIRECTORY, "ca.key");

/** Hosts added to every server certificate, for local clients and frontends. */
const LOOPBACK_HOSTS = ["localhost", "127.0.0.1", "::1"];

const validityDaysReader = integerReader(1, 36_500);

export const certServerCommand = defineCommand({
  name: "cert server",
  summary: "Create a certificate for servers and frontends",
  details:
    "Copy the new directory to each machine, and start RaftKV there with --tls DIRECTORY. To renew a certificate, replace " +
    "its files: running processes notice that. The command refuses to replace a certificate that has further hosts, or " +
    "that of a client.\n\n" +
    "The first certificate also creates a CA, in the directory ca. The key ca/ca.key can sign certificates for " +
    "everything: do not copy it to the servers.",
  arguments: {
    hosts: argument(hostListReader, "The IP addresses and host names of the machines, separated by commas"),
  },
  options: {
    out: option("DIRECTORY", directoryPathReader, "Where to write ca.crt, tls.crt and tls.key", "server"),
    // The default is ten years, because an unnoticed expiry stops the cluster.
    days: option("N", validityDaysReader, "How long the certificate is valid", "3650"),
  },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: ["cert server 10.0.0.1,10.0.0.2,10.0.0.3"],
  run: ({ hosts, out, days }) =>
    issueCertificateFiles(out, {
      commonName: hosts[0] ?? "",
      hosts: [...new Set([...hosts, ...LOOPBACK_HOSTS])],
      validityDays: days,
    }),
});

export const certClientCommand = defineCommand({
  name: "cert client",
  summary: "Create a certificate for a client",
  details: "Run this where the certificate of the servers was created: the same CA signs both.",
  arguments: {
    name: argument(clientCertificateNameReader, "The name in the certificate, and of the new directory"),
  },
  options: { days: option("N", validityDaysReader, "How long the certificate is valid", "365") },
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  examples: ["cert client alice", "get greeting --tls alice"],
  run: ({ name, days }) => issueCertificateFiles(name, { commonName: name, hosts: [], validityDays: days }),
});

export const certCaCommand = defineCommand({
  name: "cert ca",
  summary: "Replace the CA that signs the certificates",
  details:
    "The old CA stays in ca/ca.crt, so that a running cluster can change to the new one:\n\n" +
    "1. Copy ca/ca.crt to every directory that --tls names, on all machines.\n" +
    "2. Create new certificates, and copy them to the same places.\n" +
    "3. Delete the second certificate in every ca.crt. The old CA is not trusted any more.\n\n" +
    "The key of the old CA is kept in ca.replaced-<time>. Delete that directory after the change.",
  sharedOptions: IGNORED_CONNECTION_OPTIONS,
  async run() {
    const fs = new OsFileSystem();
    const old = (await readPemFile(fs, CA_CERT_PATH)) ?? "";
    const ca = await createCa();
    const names = ["ca.key", "ca.crt"];
    const oldFiles = (await hasFile(fs, CA_DIRECTORY, names))
      ? await backUpFiles(fs, CA_DIRECTORY, names)
      : null;
    await writeFiles(fs, CA_DIRECTORY, { "ca.key": ca.key, "ca.crt": ca.cert + old });
    const next = old === "" ? "" : ': "raftkv cert ca --help" tells how to change to it';
    const kept = oldFiles === null ? "" : `\nthe old CA is in ${oldFiles}/: delete it after the change`;
    return successResult(`created a CA in ${CA_DIRECTORY}/${next}${kept}`, {
      ok: true,
      directory: CA_DIRECTORY,
      oldFiles,
    });
  },
});

async function issueCertificateFiles(directory: string, subject: CertificateSubject): Promise<CliResult> {
  const fs = new OsFileSystem();
  const old = await readCertificate(fs, directory);
  if (old !== null) requireSameHolder(directory, old, subject);
  const { ca, isNew } = await findOrCreateCa(fs);
  const { cert, key } = await createCertificate(ca, subject);
  // Back up the files that the local CA cannot create again: those of another CA, and those of an unknown origin.
  const isForeign = old !== null && !isIssuedByOneOf(old, ca.cert);
  const hasUnknownFiles = old === null && (await hasFile(fs, directory, ["tls.key", "tls.crt"]));
  const losesTrust = await trustsOtherCa(fs, directory, ca.cert);
  const oldFiles =
    isForeign || hasUnknownFiles || losesTrust
      ? await backUpFiles(fs, directory, ["ca.crt", "tls.key", "tls.crt"])
      : null;
  await writeFiles(fs, directory, { "ca.crt": ca.cert, "tls.key": key, "tls.crt": cert });
  const until = new Date(Date.now() + subject.validityDays * 86_400_000).toISOString().slice(0, 10);
  const id = certificateIdOf(new X509Certificate(cert));
  const replacesClient = old !== null && subject.hosts.length === 0 && !isForeign;
  const lines = [
    ...(isNew ? [`created a CA: keep ${CA_KEY_PATH} secret`] : []),
    `created ${directory}/, valid until ${until}: use it with --tls ${directory}`,
    ...(replacesClient
      ? [`the previous certificate stays valid: end it with "raftkv cert revoke ${certificateIdOf(old)}"`]
      : []),
    ...(isForeign ? ["the previous certificate has another CA, whose servers refuse the new one"] : []),
    ...(oldFiles === null ? [] : [`the previous files are in ${oldFiles}/`]),
  ];
  return successResult(lines.join("\n"), { ok: true, directory, id, until, oldFiles });
}

/**
 * Throws RaftKvError unless the new certificate can stand in for the old one. Running processes reload the files, and
 * would lose their connections or act as another user.
 */
function requireSameHolder(
  directory: string,
  old: X509Certificate,
  { commonName, hosts }: CertificateSubject,
): void {
  const refuse = (what: string): never => {
    throw new RaftKvError("failedPrecondition", `${directory}/ has the certificate of ${what}`);
  };
  const oldHosts = hostsOf(old);
  const isForServer = isPeerCertificate(old) || (old.keyUsage === undefined && oldHosts.length > 0);
  if (hosts.length === 0) {
    if (isForServer) refuse("a server: choose another name");
    if (commonNameOf(old) !== commonName)
      refuse(`the client ${commonNameOf(old)}: move it, or choose another name`);
    return;
  }
  if (!isForServer) refuse(`the client ${commonNameOf(old)}: choose another directory with --out`);
  const dropped = oldHosts.filter((host) => !hosts.some((each) => coversHost(each, host)));
  if (dropped.length > 0)
    refuse(
      `${dropped.join(",")}, which the new one would lack: list these hosts too, or choose another directory with --out`,
    );
}

function hostsOf({ subjectAltName = "" }: X509Certificate): readonly string[] {
  return Array.from(subjectAltName.matchAll(/(?:^|, )(?:DNS|IP Address):([^,]+)/g), ([, host = ""]) =>
    canonicalHost(host),
  );
}

/** Returns whether a certificate for `pattern`, which may be a wildcard, is valid for `host`. */
function coversHost(pattern: string, host: string): boolean {
  return [host, host.replace(/^[^.]+/, "*")].includes(canonicalHost(pattern));
}

function canonicalHost(host: string): string {
  return isIPv6(host) ? (URL.parse(`http://[${host}]`)?.hostname.slice(1, -1) ?? host) : host.toLowerCase();
}

async function hasFile(fs: OsFileSystem, directory: string, names: readonly string[]): Promise<boolean> {
  const texts = await Promise.all(names.map((name) => readPemFile(fs, join(directory, name))));
  return texts.some((text) => text !== null);
}

/** Resolves to whether ca.crt in `directory` has a certificate that `cas` lacks. */
async function trustsOtherCa(fs: OsFileSystem, directory: string, cas: string): Promise<boolean> {
  const trusted = (await readPemFile(fs, join(directory, "ca.crt"))) ?? "";
  return pemCertificates(trusted).some((each) => !cas.includes(each));
}

function pemCertificates(text: string): readonly string[] {
  return text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? [];
}

/** Resolves to the certificate in `directory`; null if it is missing or invalid. */
async function readCertificate(fs: OsFileSystem, directory: string): Promise<X509Certificate | null> {
  const text = await readPemFile(fs, join(directory, "tls.crt"));
  try {
    return text === null ? null : new X509Certificate(text);
  } catch {
    return null;
  }
}

function isIssuedByOneOf(certificate: X509Certificate, cas: string): boolean {
  return pemCertificates(cas).some((ca) => certificate.verify(new X509Certificate(ca).publicKey));
}

/** Copies files that are about to be replaced, and resolves to the directory of the copies. */
async function backUpFiles(fs: OsFileSystem, directory: string, names: readonly string[]): Promise<string> {
  const aside = timestampedSetAsidePath(directory, new Date());
  for (const name of names) {
    const text = await readPemFile(fs, join(directory, name));
    if (text !== null) await writeFiles(fs, aside, { [name]: text });
  }
  return aside;
}

async function findOrCreateCa(
  fs: OsFileSystem,
): Promise<{ readonly ca: CertificateWithKey; readonly isNew: boolean }> {
  const cert = await readPemFile(fs, CA_CERT_PATH);
  const key = await readPemFile(fs, CA_KEY_PATH);
  if (cert !== null && key !== null) return { ca: { cert, key }, isNew: false };
  if (cert !== null || key !== null) {
    const missing = cert === null ? CA_CERT_PATH : CA_KEY_PATH;
    throw new RaftKvError("failedPrecondition", `${missing} is missing: run this where the CA was created`);
  }
  const ca = await createCa();
  await writeFiles(fs, CA_DIRECTORY, { "ca.key": ca.key, "ca.crt": ca.cert });
  return { ca, isNew: true };
}

async function readPemFile(fs: OsFileSystem, path: string): Promise<string | null> {
  const bytes = await fs.readFile(path);
  return bytes === null ? null : pemText(bytes);
}

async function writeFiles(
  fs: OsFileSystem,
  directory: string,
  files: Readonly<Record<string, string>>,
): Promise<void> {
  await makeDirectoryDurably(fs, directory);
  for (const [name, text] of Object.entries(files)) {
    await writeOutputFile(fs, join(directory, name), new Blob([text]).stream());
  }
}
