/** The argument ARCHIVE and its options, for all commands that take one. */
import { resolve } from "node:path";
import type { EnvelopeStore } from "../../../backup/objects/envelope.ts";
import type { ArchiveAccessSettings } from "../../../backup/objects/open-store.ts";
import type { ValueReader } from "../../../base/config/value-reader.ts";
import { argument, booleanFlag, option, type ValuesOf } from "../command.ts";
import { UsageError } from "../result.ts";
import { directoryPathReader, filePathReader, verbatimTextReader } from "../values.ts";
import type { ArchiveKeyring } from "../../../backup/objects/encryption.ts";

/**
 * Parses a directory path or an s3:// URL. Anything else that looks like a URL is refused, so that a typo is not
 * treated as a local directory name.
 */
export const archiveLocationReader: ValueReader<string> = {
  expected: "a directory or s3://BUCKET/PREFIX",
  read(text) {
    if (/^s3:\/\/\w[\w.-]*(?:\/|$)/i.test(text)) return `s3${text.slice(2).replace(/\/+$/, "")}`;
    return /^(?:s3:|[a-z][a-z\d+.-]+:\/)/i.test(text) ? null : directoryPathReader.read(text);
  },
};

const s3RegionReader: ValueReader<string> = {
  expected: "a region such as eu-central-1",
  read: (text) => (/^[a-z\d][a-z\d-]*$/i.test(text) ? text : null),
};

export const ARCHIVE_ARGUMENT = argument(
  archiveLocationReader,
  "The archive: a directory, or s3://BUCKET/PREFIX",
);

export const FROM_CLUSTER_OPTION = option(
  "ID",
  { expected: "the id of a cluster", read: (text) => text || null },
  'The cluster to read, if the archive has several. "raftkv backup status" lists them',
);

export const ARCHIVE_OPTIONS = {
  "archive-key": option("FILE", filePathReader, "The key that encrypts the archive, as age-keygen writes it"),
  "s3-endpoint": option(
    "URL",
    verbatimTextReader,
    "The S3 server, if it is not that of AWS. Also AWS_ENDPOINT_URL",
  ),
  "s3-region": option("REGION", s3RegionReader, "The region of the bucket. Also AWS_REGION"),
  "s3-ca": option(
    "FILE",
    filePathReader,
    "The CA that signs the certificate of the S3 server. Also AWS_CA_BUNDLE",
  ),
  "s3-instance-metadata": booleanFlag(
    "Ask the metadata service of EC2 for credentials if there are no others",
  ),
};

export type ArchiveFlagValues = ValuesOf<typeof ARCHIVE_OPTIONS>;

export function archiveAccessFromFlags(values: ArchiveFlagValues): ArchiveAccessSettings {
  return {
    encryptionKeyFile: values["archive-key"],
    s3: {
      endpoint: values["s3-endpoint"],
      region: values["s3-region"],
      caFile: values["s3-ca"],
      usesInstanceMetadata: values["s3-instance-metadata"],
    },
  };
}

/**
 * Returns the arguments with which another command can open the archive. Paths are made absolute, and credentials are
 * removed from the URL.
 */
export function archiveCliArguments(location: string, values: ArchiveFlagValues): readonly string[] {
  const { encryptionKeyFile, s3 } = archiveAccessFromFlags(values);
  return [
    location.startsWith("s3://") ? location : resolve(location),
    ...(encryptionKeyFile === null ? [] : ["--archive-key", resolve(encryptionKeyFile)]),
    ...(s3.endpoint === null ? [] : ["--s3-endpoint", s3.endpoint.replace(/\/\/.*@/, "//")]),
    ...(s3.region === null ? [] : ["--s3-region", s3.region]),
    ...(s3.caFile === null ? [] : ["--s3-ca", resolve(s3.caFile)]),
    ...(s3.usesInstanceMetadata ? ["--s3-instance-metadata"] : []),
  ];
}

/** Returns the first --s3-* flag that was given, or null. */
export function givenS3Flag(values: ArchiveFlagValues): string | null {
  const names = Object.keys(ARCHIVE_OPTIONS) as readonly (keyof ArchiveFlagValues)[];
  const given = names.find(
    (name) => name.startsWith("s3-") && values[name] !== null && values[name] !== false,
  );
  return given === undefined ? null : `--${given}`;
}

/** Opens the objects of an archive. Rejects with UsageError or RaftKvError. */
export async function openArchiveObjectStore(
  location: string,
  values: ArchiveFlagValues,
  purpose: "read" | "write",
  readKey: ArchiveKeyring | null = null,
): Promise<EnvelopeStore> {
  const s3Flag = givenS3Flag(values);
  if (s3Flag !== null && !location.startsWith("s3://"))
    throw new UsageError(`${s3Flag} needs an archive s3://BUCKET/PREFIX, but ${location} is a local path`);
  const { openObjectStore } = await import("../../../backup/objects/open-store.ts");
  const { OsFileSystem } = await import("../../../engine/storage/fs/os-file-system.ts");
  return openObjectStore(new OsFileSystem(), location, archiveAccessFromFlags(values), purpose, readKey);
}
