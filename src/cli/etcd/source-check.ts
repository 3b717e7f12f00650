/**
 * Decides whether a member compares the certificates of the others with their source addresses. etcd does so by default, and
 * 08cada9 never did, so its clusters may have certificates that would fail. The default is therefore on only where the data cannot
 * be from such a cluster: after a bootstrap without --restore, and after a conversion. An empty file records that.
 */
import { join } from "node:path";
import { createLogger } from "../../base/observability/logger.ts";
import { replaceFile } from "../../engine/storage/durable-files.ts";
import { needsConversion } from "../../engine/storage/etcd/conversion-files.ts";
import { OsFileSystem } from "../../engine/storage/os-file-system.ts";
import { readIdentities } from "../../engine/storage/state-file.ts";
import type { Flags } from "./flags.ts";

const MARK = "verify-peer-addresses";

/** Returns the default for a member that is about to start. Rejects with RaftKvError if its files cannot be read. */
export async function checksSourcesByDefault(flags: Flags, directory: string): Promise<boolean> {
  const fs = new OsFileSystem();
  if (fs.exists(join(directory, MARK)) || (await needsConversion(fs, directory))) return true;
  const isNew = flags["initial-cluster-state"] === "new" && !flags.rejoin && flags.restore === null;
  return isNew && (await readIdentities(fs, directory)).length === 0;
}

/** Keeps the default on for later starts. Call it after the start: a bootstrap fails at a member that has lost its disk. */
export async function keepCheckingSources(directory: string): Promise<void> {
  const [fs, path] = [new OsFileSystem(), join(directory, MARK)];
  if (fs.exists(path)) return;
  await replaceFile(fs, path, new Uint8Array()).catch((error: unknown) =>
    createLogger("server", "tls").warn("after a restart, the addresses of members will not be verified", {
      error,
    }),
  );
}
