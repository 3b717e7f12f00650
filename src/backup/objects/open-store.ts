import { stat } from "node:fs/promises";
import { RaftKvError } from "../../base/errors.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { DirectoryStore } from "./directory-store.ts";
import { ArchiveKeyring } from "./encryption.ts";
import { EnvelopeStore } from "./envelope.ts";
import type { S3Settings } from "./s3/s3-client.ts";

/**
 * The settings for opening an archive. They hold the paths of files with secrets, never the secrets themselves. A null
 * field selects the default.
 */
export interface ArchiveAccessSettings {
  readonly encryptionKeyFile: string | null;
  readonly s3: S3Settings;
}

/**
 * Opens a directory or s3://bucket/prefix. For "read", a directory must exist. Rejects with RaftKvError for wrong settings, but not
 * for a bucket that cannot be reached.
 */
export async function openObjectStore(
  fs: FileSystem,
  location: string,
  access: ArchiveAccessSettings,
  purpose: "read" | "write",
  readKey: ArchiveKeyring | null = null,
): Promise<EnvelopeStore> {
  const key =
    readKey ??
    (access.encryptionKeyFile === null ? null : await ArchiveKeyring.read(access.encryptionKeyFile));
  if (location.startsWith("s3://")) {
    const { S3Store } = await import("./s3/s3-store.ts");
    return new EnvelopeStore(await S3Store.open(location, access.s3), key);
  }
  const found = await stat(location).catch(() => null);
  if (found === null ? purpose === "read" : !found.isDirectory()) {
    const cause =
      found === null
        ? "there is no such directory"
        : "it is a file, and an archive is a directory or s3://BUCKET/PREFIX";
    throw new RaftKvError("failedPrecondition", `${location} is not an archive: ${cause}`);
  }
  const directory = new DirectoryStore(fs, location);
  await directory.recordMountedVolume();
  return new EnvelopeStore(directory, key);
}
