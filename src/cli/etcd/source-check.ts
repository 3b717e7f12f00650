/**
 * Decides whether a member compares the certificates of the others with their source addresses. etcd does so by default, and
 * release 0.1 never did: its command lines must go on working, also for new clusters. So the default is on only after a conversion of
 * etcd's files. An empty file records that.
 */
import { join } from "node:path";
import { createLogger } from "../../base/observability/logger.ts";
import { replaceFile } from "../../engine/storage/fs/durable-files.ts";
import { needsConversion } from "../../etcd-files/conversion-files.ts";
import { OsFileSystem } from "../../engine/storage/fs/os-file-system.ts";

const MARKER_FILE = "verify-peer-addresses";

/**
 * Resolves to whether peer certificates are checked against their source addresses by default. Rejects with RaftKvError
 * for unreadable files.
 */
export async function verifiesPeerAddressesByDefault(directory: string): Promise<boolean> {
  const fs = new OsFileSystem();
  return fs.exists(join(directory, MARKER_FILE)) || needsConversion(fs, directory);
}

/**
 * Writes the marker file that keeps the source address check on for later starts. Call it only after a successful
 * start, because the conversion of etcd's files may be refused.
 */
export async function persistPeerAddressCheck(directory: string): Promise<void> {
  const [fs, path] = [new OsFileSystem(), join(directory, MARKER_FILE)];
  if (fs.exists(path)) return;
  await replaceFile(fs, path, new Uint8Array()).catch((error: unknown) =>
    createLogger("server", "tls").warn("after a restart, the addresses of members will not be verified", {
      error,
    }),
  );
}
