import type { FileSystem } from "./file-system.ts";

export type OperationWrapper = <T>(operation: () => Promise<T>) => Promise<T>;

/** Returns a view of `fs` that runs each asynchronous operation through `wrap`. Calls on open files are not wrapped. */
export function wrapFileSystem(fs: FileSystem, wrap: OperationWrapper): FileSystem {
  return {
    bootId: () => fs.bootId(),
    exists: (path) => fs.exists(path),
    uniqueFileIdOf: (path) => fs.uniqueFileIdOf(path),
    metadataOf: (path) => fs.metadataOf(path),
    readFile: (path) => wrap(() => fs.readFile(path)),
    writeFile: (path, data) => wrap(() => fs.writeFile(path, data)),
    syncFile: (path) => wrap(() => fs.syncFile(path)),
    rename: (from, to) => wrap(() => fs.rename(from, to)),
    link: (from, to) => wrap(() => fs.link(from, to)),
    removeFile: (path) => wrap(() => fs.removeFile(path)),
    removeDirectory: (path) => wrap(() => fs.removeDirectory(path)),
    makeDirectory: (path) => wrap(() => fs.makeDirectory(path)),
    listDirectory: (path) => wrap(() => fs.listDirectory(path)),
    syncDirectory: (path) => wrap(() => fs.syncDirectory(path)),
    openRead: (path, staysOnDisk) => wrap(() => fs.openRead(path, staysOnDisk)),
    openAppend: (path, paddingBytes) => wrap(() => fs.openAppend(path, paddingBytes)),
    lock: (path) => wrap(() => fs.lock(path)),
  };
}
