/** Reads a directory as keys: one for each file, with the file's path as its name and the file's bytes as its value. */
import { closeSync, existsSync, openSync, readdirSync, readSync, realpathSync, statSync } from "node:fs";
import { basename, dirname } from "node:path";
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { MAX_IMPORTED_RECORD_BYTES } from "../records.ts";
import { isHiddenPath, pathToBuffer, pathToText } from "./key-paths.ts";

/** In a mounted ConfigMap or Secret, Kubernetes keeps the files in a directory that this link names. */
const KUBERNETES_DATA_LINK = "..data";
const READ_BYTES = 256 * 1024;

/** Returns the value of each path, without hidden files. Throws RaftKvError, or the error of a system call. */
export function readDirectory(directory: string): ReadonlyMap<ByteString, ByteString> {
  const dataLink = `${directory}/${KUBERNETES_DATA_LINK}`;
  const root = realpathSync(directory, "latin1");
  if (!existsSync(dataLink)) return readTree(root);
  // Kubernetes replaces the link to update all files at once, and then deletes the former files.
  const version = realpathSync(dataLink, "latin1");
  if (dirname(version) !== root || !basename(version).startsWith(".."))
    throw foreignLinkError(KUBERNETES_DATA_LINK, version);
  const values = readTree(version);
  if (realpathSync(dataLink, "latin1") === version) return values;
  return readDirectory(directory);
}

function readTree(root: ByteString): ReadonlyMap<ByteString, ByteString> {
  const values = new Map<ByteString, ByteString>();
  const buffer = Buffer.allocUnsafe(READ_BYTES);
  const visit = (directory: ByteString, namePrefix: ByteString, ancestors: readonly ByteString[]): void => {
    if (ancestors.includes(directory))
      throw fileError(namePrefix, "is a link to a directory that contains it");
    for (const entry of readdirSync(pathToBuffer(directory), { withFileTypes: true, encoding: "latin1" })) {
      if (isHiddenPath(entry.name)) continue;
      const name = namePrefix + entry.name;
      const ownPath = `${directory}/${entry.name}`;
      const path = entry.isSymbolicLink() ? targetOfLink(ownPath, name, root) : ownPath;
      const kind = entry.isFile() || entry.isDirectory() ? entry : statSync(pathToBuffer(path));
      if (kind.isDirectory()) visit(path, `${name}/`, [...ancestors, directory]);
      else if (kind.isFile()) values.set(name, readValue(path, name, buffer));
      else throw fileError(name, "is neither a file nor a directory");
    }
  };
  visit(root, "", []);
  return values;
}

/**
 * Resolves a link to a visible file of the source. Any other link is refused, because a pull request could use it to
 * show a secret of the CI's machine, such as .git/config, in the plan.
 */
function targetOfLink(link: ByteString, name: ByteString, root: ByteString): ByteString {
  if (!existsSync(pathToBuffer(link))) throw fileError(name, "is a link to a file that does not exist");
  const target = realpathSync(pathToBuffer(link), "latin1");
  if (`${target}/`.startsWith(`${root}/`) && !isHiddenPath(target.slice(root.length))) return target;
  throw foreignLinkError(name, target);
}

function foreignLinkError(name: ByteString, target: ByteString): RaftKvError {
  return fileError(
    name,
    `is a link to ${pathToText(target)}, which is hidden or outside the directory. To include it, apply a copy made with "cp -RL"`,
  );
}

/** Reads through one shared buffer, which saves an allocation and a system call for each small file. */
function readValue(path: ByteString, name: ByteString, buffer: Buffer): ByteString {
  const file = openSync(pathToBuffer(path), "r");
  try {
    let value = "";
    for (let bytes = readSync(file, buffer); bytes > 0; bytes = readSync(file, buffer)) {
      value += buffer.toString("latin1", 0, bytes);
      if (value.length > MAX_IMPORTED_RECORD_BYTES)
        throw fileError(name, `has more than ${MAX_IMPORTED_RECORD_BYTES} bytes`);
    }
    return value;
  } finally {
    closeSync(file);
  }
}

function fileError(name: ByteString, problem: string): RaftKvError {
  return new RaftKvError("invalidArgument", `${pathToText(name)} ${problem}`);
}
