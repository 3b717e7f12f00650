/**
 * Reads root's password and the cluster secret. They come from files or environment variables, because `ps` would show
 * a flag's value.
 */
import { readFileSync } from "node:fs";
import { ClusterSecret, MIN_SECRET_LENGTH } from "../../auth/cluster-secret.ts";
import { parseClusterSecret, passwordLines } from "../../auth/secret-text.ts";
import { MAX_PASSWORD_BYTES } from "../../api/etcd/auth/auth-service.ts";
import type { ByteString } from "../../base/byte-string.ts";
import { formatAddress, isLocalAddress } from "../../base/config/peers.ts";
import { describeError } from "../../base/errors.ts";
import { createLogger } from "../../base/observability/logger.ts";
import { REAL_OPERATING_SYSTEM, type OperatingSystem } from "../../server/system.ts";
import { warnFlagsHaveNoEffect } from "./ignored-settings.ts";
import { UsageError } from "../shared/result.ts";
import type { EtcdFlags } from "./flag-table.ts";
import { dataDirectoryOf, type EnvVariables } from "./flags.ts";
import { directoryHasMemberData } from "./initial-cluster.ts";
import type { DiscoveredIdentity } from "./peers/own-identity.ts";
import { hasCa } from "./tls-flags.ts";

/**
 * Resolves to the root user's initial password, or null if none is set. If the password is invalid and the member has
 * no data yet, rejects with UsageError. A member that has data resolves to that error instead, because only a new cluster
 * uses the password.
 */
export async function readInitialRootPassword(
  flags: EtcdFlags,
  environment: EnvVariables,
): Promise<ByteString | Error | null> {
  // If Bitnami's entry script started this process, leave the root user to that script. The script would fail if
  // authentication were already enabled.
  if (environment["ETCD_DAEMON_USER"] && environment["BITNAMI_ROOT_DIR"]) return null;
  try {
    const path = flags["root-password-file"];
    const password = path === null ? environment["ETCD_ROOT_PASSWORD"] : readRootPasswordFile(path);
    if (!password) return null;
    if (Buffer.byteLength(password) > MAX_PASSWORD_BYTES)
      throw new UsageError(`the password of root has more than ${MAX_PASSWORD_BYTES} bytes`);
    return Buffer.from(password).toString("latin1");
  } catch (error) {
    if (!(await directoryHasMemberData(dataDirectoryOf(flags)))) throw error;
    warnFlagsHaveNoEffect(["root-password"], describeError(error));
    return new Error(describeError(error));
  }
}

function readRootPasswordFile(path: string): string | undefined {
  const lines = passwordLines(readNonEmptySecretFile(path, "--root-password-file"));
  if (lines.length > 1)
    createLogger("server").warn(
      "the file has several lines: a new cluster takes only the first as root's password",
      { path },
    );
  return lines[0];
}

/**
 * Returns an `OperatingSystem` in which opening the cluster secret yields the value of --secret-file or
 * ETCD_CLUSTER_SECRET. Returns null if neither is set. Throws UsageError if the secret is too short, or is required but
 * missing.
 */
export function osInterfaceUsingClusterSecret(
  { flags, selfAndPeers }: DiscoveredIdentity,
  environment: EnvVariables,
): OperatingSystem | null {
  const path = flags["secret-file"];
  const text =
    path === null
      ? environment["ETCD_CLUSTER_SECRET"]?.trim()
      : parseClusterSecret(readNonEmptySecretFile(path, "--secret-file"));
  const own = flags["initial-advertise-peer-urls"] ?? flags["listen-peer-urls"];
  const how = `"openssl rand -hex 32" creates one`;
  if (!text) {
    const isProven = own.every(
      (url) => (url.isTls && hasCa(flags, "peer-")) || isLocalAddress(formatAddress(url)),
    );
    if (isProven || !flags["auto-join"]) return null;
    const secret = "the same secret at all members, in --secret-file or ETCD_CLUSTER_SECRET";
    throw new UsageError(`--auto-join needs https with --peer-trusted-ca-file, or ${secret}: ${how}`);
  }
  if (text.length < MIN_SECRET_LENGTH) {
    const source = path ?? "ETCD_CLUSTER_SECRET";
    throw new UsageError(`the secret in ${source} needs at least ${MIN_SECRET_LENGTH} characters: ${how}`);
  }
  const addresses = [
    ...own.map(formatAddress),
    ...(selfAndPeers === null ? [] : [selfAndPeers.self.address]),
  ];
  const open = (): ClusterSecret => new ClusterSecret(null, { text, advertisedAddresses: addresses });
  return {
    ...REAL_OPERATING_SYSTEM,
    secretFileOperations: { ...REAL_OPERATING_SYSTEM.secretFileOperations, open },
  };
}

/**
 * Reads a file with a password or secret. Throws UsageError if the file is unreadable or empty. `source` is the flag to
 * mention in the error, such as "--secret-file".
 */
export function readNonEmptySecretFile(path: string, source: string): Buffer {
  let bytes;
  try {
    bytes = readFileSync(path);
  } catch (error) {
    throw new UsageError(`cannot read ${source} ${path}: ${describeError(error)}`);
  }
  if (passwordLines(bytes).length === 0) throw new UsageError(`${source} ${path} is empty`);
  return bytes;
}
