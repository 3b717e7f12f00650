/** Reads the SOURCE of `raftkv apply` into the keys that it wants under a prefix. */
import { statSync } from "node:fs";
import { basename } from "node:path";
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { parseJsonOrNull } from "../../base/json-bytes.ts";
import { getBOMEncoding } from "../../base/text-encoding.ts";
import { NO_LEASE, type LeaseId } from "../../engine/kv/key-version.ts";
import { readImportFile } from "../import-file.ts";
import type { WantedKeyValue } from "../plan/planned-write.ts";
import { LineError } from "../records.ts";
import { readDirectory } from "./directory.ts";
import { readEnvFile } from "./env-file.ts";
import { pathToText } from "./key-paths.ts";
import { readMapFile, type NamedValue } from "./map-file.ts";

/** "export" is whatever `raftkv import` reads. */
export const SOURCE_FORMATS = ["json", "yaml", "env", "export"] as const;
type SourceFormat = (typeof SOURCE_FORMATS)[number];

export interface Source {
  readonly keys: ReadonlyMap<ByteString, WantedKeyValue>;
  readonly warnings: readonly string[];
  /** Whether the source itself says that it lacks keys, as a dump made with a limit does. */
  readonly isIncomplete: boolean;
}

/** Stands for the lease of an exported key. Its id does not matter, because no such key is written. */
const SOME_LEASE: LeaseId = -1n;

const YAML_NAME_PATTERN = /\.ya?ml$/i;
const ENV_NAME_PATTERN = /\.env$|^\.env\b(?!.*\.json$)/i;
const ETCD_RESPONSE_FIELDS: ReadonlySet<string> = new Set(["header", "kvs", "count", "more"]);
const RECORD_FIELDS: ReadonlySet<string> = new Set(
  "key value ttl lease revision at flags version create_revision mod_revision".split(" "),
);

/** Reads a directory, a file, or stdin for "-". Rejects with RaftKvError, or with the error of a system call. */
export async function readSource(
  path: string,
  prefix: ByteString,
  format: SourceFormat | null,
): Promise<Source> {
  try {
    if (path === "-" || !statSync(path).isDirectory()) return await readFile(path, prefix, format);
    if (format !== null)
      throw invalid("it is a directory, whose files are not parsed, so leave out --format");
    const keys = new Map<ByteString, WantedKeyValue>();
    for (const [name, value] of readDirectory(path))
      keys.set(prefix + name, { key: prefix + name, value, lease: NO_LEASE });
    return { keys, warnings: [], isIncomplete: false };
  } catch (error) {
    if (!(error instanceof RaftKvError)) throw error;
    const place = error instanceof LineError ? `${path}:${error.lineNumber}` : path;
    throw new RaftKvError(error.code, `${place}: ${error.message}`, { cause: error });
  }
}

async function readFile(path: string, prefix: ByteString, given: SourceFormat | null): Promise<Source> {
  const text = decodeText(await (path === "-" ? Bun.stdin : Bun.file(path)).bytes());
  const format = given ?? formatOf(basename(path), text);
  if (format === "export") return readExport(text, prefix);
  const values = format === "env" ? readEnvFile(text) : readMapFile(text, format);
  return { keys: keysUnderPrefix(values, prefix), warnings: [], isIncomplete: false };
}

/** Decodes UTF-8, or UTF-16 with a byte order mark, and ends all lines with "\n". */
function decodeText(bytes: Uint8Array): string {
  const problem = "it is not text in UTF-8, nor in UTF-16 with a byte order mark: save it as UTF-8";
  let text: string;
  try {
    text = new TextDecoder(getBOMEncoding(bytes) ?? "utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw invalid(problem);
  }
  if (text.includes("\0")) throw invalid(problem);
  return text.replaceAll(/\r\n?/g, "\n");
}

function formatOf(name: string, text: string): SourceFormat {
  if (YAML_NAME_PATTERN.test(name)) return "yaml";
  if (ENV_NAME_PATTERN.test(name)) return "env";
  if (beginsLikeExport(text) || /\.(?:jsonl|ndjson)$/i.test(name)) return "export";
  if (/\.json$/i.test(name) || /^\s*\{/.test(text)) return "json";
  throw invalid(`its name does not tell its format: give --format with one of ${SOURCE_FORMATS.join(", ")}`);
}

/** Returns whether the first JSON value is an array as Consul exports it, a record, or a response of etcd. */
function beginsLikeExport(text: string): boolean {
  if (/^\s*\[/.test(text)) return true;
  // The first value is the first line, or ends with the first brace at the start of a line, as jq prints it.
  const candidates = [/^\s*\{[^\n]*/.exec(text)?.[0], /^\s*\{.*?\n\}/s.exec(text)?.[0], text];
  for (const candidate of candidates) {
    const first = parseJsonOrNull(candidate ?? "") as Readonly<Record<string, unknown>> | null;
    if (typeof first !== "object" || first === null) continue;
    const fields = new Set(Object.keys(first));
    if (fields.isSubsetOf(ETCD_RESPONSE_FIELDS))
      return Array.isArray(first["kvs"]) || "cluster_id" in Object(first["header"]);
    return (
      fields.isSubsetOf(RECORD_FIELDS) &&
      fields.has("key") &&
      (fields.has("value") || fields.has("mod_revision"))
    );
  }
  return false;
}

function keysUnderPrefix(values: readonly NamedValue[], prefix: ByteString): Source["keys"] {
  const keys = new Map<ByteString, WantedKeyValue & NamedValue>();
  for (const each of values) {
    const key = prefix + each.name;
    const place = { number: each.lineNumber };
    const earlier = keys.get(key);
    if (earlier !== undefined)
      throw new LineError(place, `${pathToText(each.name)} is also in line ${earlier.lineNumber}`);
    if (each.name.startsWith("/"))
      throw new LineError(
        place,
        `${pathToText(each.name)} would become ${pathToText(key)}: names follow the prefix, so leave out the first slash`,
      );
    keys.set(key, { ...each, key, lease: NO_LEASE });
  }
  return keys;
}

/** Reads records, whose keys already have the prefix. As in an import, the last record of a key counts. */
async function readExport(text: string, prefix: ByteString): Promise<Source> {
  const keys = new Map<ByteString, WantedKeyValue>();
  const warnings: string[] = [];
  let isIncomplete = false;
  const records = readImportFile(new Blob([text]).stream(), (warning, lacksKeys = false) => {
    warnings.push(warning);
    isIncomplete ||= lacksKeys;
  });
  for await (const lines of records) {
    for (const line of lines) {
      const { key, value, ttl, hasLeaseWithoutTtl } = line;
      if (!key.startsWith(prefix))
        throw new LineError(
          line,
          `${pathToText(key)} is not under ${pathToText(prefix)}: an export has whole keys. If the file is a map, give --format json`,
        );
      keys.set(key, {
        key,
        value,
        lease: ttl !== null || hasLeaseWithoutTtl === true ? SOME_LEASE : NO_LEASE,
      });
    }
  }
  return { keys, warnings, isIncomplete };
}

function invalid(problem: string): RaftKvError {
  return new RaftKvError("invalidArgument", problem);
}
