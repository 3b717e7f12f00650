/** Reads a directory as keys: one for each file, with the file's path as its name and the file's bytes as its value. */
import { closeSync, existsSync, openSync, readdirSync, readSync, realpathSync, statSync } from "node:fs";
import type { ByteString } from "../../base/byte-string.ts";
import { RaftKvError } from "../../base/errors.ts";
import { MAX_IMPORTED_RECORD_BYTES } from "../records.ts";
import { isHiddenPath, pathToBuffer, pathToText } from "./key-paths.ts";

/** The files of a mounted ConfigMap or Secret are links through this link, into a directory such as ..2027_01_09. */
const KUBERNETES_DATA_LINK = "..data";
const KUBERNETES_VERSION_PATTERN = /^\/\.\.[^/]+/;
const READ_BYTES = 256 * 1024;

/** Returns the value of each path, without hidden files. Throws RaftKvError, or the error of a system call. */
export function readDirectory(directory: string): ReadonlyMap<ByteString, ByteString> {
  const root = realpathSync(directory, "latin1");
  const dataLink = `${directory}/${KUBERNETES_DATA_LINK}`;
  const mountedVersion = (): string | null => (existsSync(dataLink) ? realpathSync(dataLink) : null);
  for (;;) {
    // Kubernetes updates all files at once by replacing the link. A read across that moment would mix two versions.
    const version = mountedVersion();
    const values = readTree(root);
    if (mountedVersion() === version) return values;
  }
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
  const inside = target.slice(root.length).replace(KUBERNETES_VERSION_PATTERN, "");
  if (`${target}/`.startsWith(`${root}/`) && !isHiddenPath(inside)) return target;
  throw fileError(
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
