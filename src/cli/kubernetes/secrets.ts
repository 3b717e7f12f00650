/**
 * Creates the Helm chart's missing Secrets. An existing Secret is never changed, so it is safe to interrupt this code
 * or to run it concurrently.
 */
import { randomBytes } from "node:crypto";
import { RaftKvError } from "../../base/errors.ts";
import { createCa, createCertificate, type CertificateWithKey } from "../shared/certificates.ts";
import type { KubernetesApi, StringMap } from "./api.ts";

/** The certificates last ten years, because nothing renews them. */
const CERTIFICATE_VALIDITY_DAYS = 3650;

export interface WantedSecrets {
  readonly secretNamePrefix: string;
  /** The hosts for the members' certificate; null to create no certificates. */
  readonly certificateHosts: readonly string[] | null;
  readonly wantsRootPassword: boolean;
}

/** Creates the missing password and certificate Secrets. Rejects with RaftKvError. */
export async function createSecrets(
  api: KubernetesApi,
  { secretNamePrefix, certificateHosts, wantsRootPassword }: WantedSecrets,
): Promise<void> {
  if (wantsRootPassword && (await readSecret(api, secretNamePrefix)) === null)
    await createSecret(api, secretNamePrefix, { "etcd-root-password": randomBytes(18).toString("hex") });
  if (certificateHosts !== null) await createCertificates(api, secretNamePrefix, certificateHosts);
}

async function createCertificates(api: KubernetesApi, name: string, hosts: readonly string[]): Promise<void> {
  const subjects = [
    { secret: `${name}-tls`, commonName: "raftkv-member", hosts, validityDays: CERTIFICATE_VALIDITY_DAYS },
    { secret: `${name}-client`, commonName: "root", hosts: [], validityDays: CERTIFICATE_VALIDITY_DAYS },
  ];
  const found = await Promise.all(subjects.map(({ secret }) => readSecret(api, secret)));
  const missing = subjects.filter((_, at) => found[at] === null);
  if (missing.length === 0) return;
  const ca = await loadOrCreateCa(api, `${name}-ca`, missing.length === subjects.length);
  for (const subject of missing) {
    const { cert, key } = await createCertificate(ca, subject);
    await createSecret(api, subject.secret, { "ca.crt": ca.cert, "tls.crt": cert, "tls.key": key });
  }
}

/**
 * Resolves to the CA that is stored in the Secret. Even a newly created CA is read back from the Secret, because a
 * concurrent run may have stored a different CA first.
 */
async function loadOrCreateCa(
  api: KubernetesApi,
  secret: string,
  mayCreate: boolean,
): Promise<CertificateWithKey> {
  if (mayCreate) {
    const { cert, key } = await createCa();
    await createSecret(api, secret, { "ca.crt": cert, "ca.key": key });
  }
  const { "ca.crt": cert, "ca.key": key } = (await readSecret(api, secret)) ?? {};
  if (cert && key) return { cert, key };
  throw new RaftKvError(
    "failedPrecondition",
    `a certificate is missing, and so is its CA: put ca.crt and ca.key into the Secret ${secret}, or set tls.existingSecret`,
  );
}

async function readSecret(api: KubernetesApi, name: string): Promise<StringMap | null> {
  const secret = await api.get("secrets", name);
  return secret && reencodeValues(secret.data ?? {}, "base64", "utf8");
}

async function createSecret(api: KubernetesApi, name: string, files: StringMap): Promise<void> {
  const type = "tls.crt" in files ? "kubernetes.io/tls" : "Opaque";
  await api.create("secrets", { metadata: { name }, type, data: reencodeValues(files, "utf8", "base64") });
}

function reencodeValues(texts: StringMap, from: BufferEncoding, to: BufferEncoding): StringMap {
  return Object.fromEntries(
    Object.entries(texts).map(([key, text]) => [key, Buffer.from(text, from).toString(to)]),
  );
}
