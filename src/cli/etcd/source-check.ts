/**
 * etcd checks that a peer's certificate matches the address that the peer connects from. RaftKV does so by default only
 * if the member was converted from etcd, because the certificates of other clusters may not pass the check. An empty
 * marker file records that conversion.
 */
import { join } from "node:path";
import { createLogger } from "../../base/observability/logger.ts";
import { replaceFile } from "../../engine/storage/fs/durable-files.ts";
import { needsConversion } from "../../etcd-files/conversion-files.ts";
import { OsFileSystem } from "../../engine/storage/fs/os-file-system.ts";

const VERIFY_PEER_ADDRESSES_MARKER_FILE = "verify-peer-addresses";

/**
 * Resolves to whether a peer's certificate must match its source address when --peer-skip-client-san-verification is
 * not given. Rejects with RaftKvError if the member's files cannot be read.
 */
export async function verifiesPeerAddressesByDefault(directory: string): Promise<boolean> {
  const fs = new OsFileSystem();
  return fs.exists(join(directory, VERIFY_PEER_ADDRESSES_MARKER_FILE)) || needsConversion(fs, directory);
}

/**
 * Writes the marker file that makes later starts also check peers' source addresses. Call it only after a successful
 * start, so that a refused conversion from etcd leaves no marker.
 */
export async function persistPeerAddressCheckSetting(directory: string): Promise<void> {
  const [fs, path] = [new OsFileSystem(), join(directory, VERIFY_PEER_ADDRESSES_MARKER_FILE)];
  if (fs.exists(path)) return;
  await replaceFile(fs, path, new Uint8Array()).catch((error: unknown) =>
    createLogger("server", "tls").warn("after a restart, the addresses of members will not be verified", {
      error,
    }),
  );
}
