/** The argument ARCHIVE and its options, for all commands that take one. */
import type { EnvelopeStore } from "../../../backup/objects/envelope.ts";
import type { ArchiveAccess } from "../../../backup/objects/open-store.ts";
import type { ValueReader } from "../../../base/config/value-reader.ts";
import { OsFileSystem } from "../../../engine/storage/fs/os-file-system.ts";
import { argument, option, type ValuesOf } from "../command.ts";
import { directoryPath, filePath } from "../values.ts";

/** Refuses other URLs and mistyped ones, which would become directories on this machine. */
export const archiveLocation: ValueReader<string> = {
  expected: "a directory or s3://BUCKET/PREFIX",
  read(text) {
    if (/^s3:\/\/\w[\w.-]*(?:\/|$)/i.test(text)) return `s3${text.slice(2).replace(/\/+$/, "")}`;
    return /^(?:s3:|[a-z][a-z\d+.-]+:\/)/i.test(text) ? null : directoryPath.read(text);
  },
};

export const ARCHIVE = argument(archiveLocation, "The archive: a directory, or s3://BUCKET/PREFIX");

export const ARCHIVE_OPTIONS = {
  "archive-key": option("FILE", filePath, "The key that encrypts the archive, as age-keygen writes it"),
};

export type ArchiveValues = ValuesOf<typeof ARCHIVE_OPTIONS>;

export function archiveAccessOf(values: ArchiveValues): ArchiveAccess {
  return { keyFile: values["archive-key"] };
}

/** Opens the objects of an archive. Rejects as `openObjectStore`. */
export async function openArchiveObjects(
  location: string,
  values: ArchiveValues,
  purpose: "read" | "write",
): Promise<EnvelopeStore> {
  const { openObjectStore } = await import("../../../backup/objects/open-store.ts");
  return openObjectStore(new OsFileSystem(), location, archiveAccessOf(values), purpose);
}
