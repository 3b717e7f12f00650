/**
 * What this process has inherited from its caller. The module is loaded before the process opens a file or handles a
 * signal, because Bun does not tell the caller's descriptors and dispositions from later ones.
 */
import { constants as files, fstatSync, readdirSync, readFileSync, type Stats } from "node:fs";
import { constants } from "node:os";
import type { Libc } from "../../../base/process/libc.ts";

const F_SETFD = 2;
const FD_CLOEXEC = 1;

/** Lists the variables that raftkv has set for its own runtime when it executed itself again. */
export const ADDED_VARIABLES = "RAFTKV_ADDED_VARIABLES";

/** Bun ignores these at its start, so the caller's choice is lost. Most callers leave them at the default. */
const IGNORED_BY_BUN: ReadonlySet<number> = new Set([constants.signals.SIGPIPE, constants.signals.SIGXFSZ]);

/** The caller's open descriptors above stderr. */
export const INHERITED_DESCRIPTORS: readonly number[] = listDescriptors();

/** The numbers of the signals that the caller ignores. Only Linux reports them. */
export const IGNORED_SIGNALS: readonly number[] = listIgnoredSignals();

/** Returns whether SIGHUP is ignored, as under nohup. Installing a handler would undo that. */
export function isHangupIgnored(): boolean {
  return IGNORED_SIGNALS.includes(constants.signals.SIGHUP);
}

/** Sets whether the caller's descriptors survive an `execve`. At first Bun has marked them close-on-exec, like its own. */
export function keepDescriptorsOnExec(libc: Libc, areKept: boolean): void {
  for (const descriptor of INHERITED_DESCRIPTORS) libc.fcntl(descriptor, F_SETFD, areKept ? 0 : FD_CLOEXEC);
}

/** Returns the arguments of this process, beginning with its name, or null without /proc. `process.argv` has only UTF-8. */
export function argumentsAsBytes(): readonly Buffer[] | null {
  return readOwnStrings("cmdline");
}

/** Returns the entries NAME=VALUE with which this process was started. Without /proc, they have only UTF-8. */
export function environmentAsBytes(): readonly Buffer[] {
  return (
    readOwnStrings("environ") ??
    Object.entries(process.env).map(([name, value]) => Buffer.from(`${name}=${value}`))
  );
}

/**
 * Returns false for an event queue, which is all that Bun has opened at its start. On Linux, such a descriptor has no
 * file type. On macOS, a kqueue is a FIFO without permissions or an inode, and no child can inherit it.
 */
export function isFileOfCaller({ mode, ino }: Pick<Stats, "mode" | "ino">): boolean {
  return (mode & files.S_IFMT) !== 0 && !(mode === files.S_IFIFO && ino === 0);
}

function listDescriptors(): readonly number[] {
  const names = orNull(() => readdirSync(process.platform === "linux" ? "/proc/self/fd" : "/dev/fd")) ?? [];
  // The descriptor that has listed the directory is closed by now.
  return names.map(Number).filter((each) => each > 2 && orNull(() => isFileOfCaller(fstatSync(each))));
}

function listIgnoredSignals(): readonly number[] {
  const mask = BigInt(`0x${/^SigIgn:\s*(\w+)$/m.exec(readOwnFile("status") ?? "")?.[1] ?? "0"}`);
  return Array.from({ length: 64 }, (_, bit) => bit + 1).filter(
    (signal) => ((mask >> BigInt(signal - 1)) & 1n) === 1n && !IGNORED_BY_BUN.has(signal),
  );
}

function readOwnStrings(name: string): readonly Buffer[] | null {
  const strings = readOwnFile(name)?.split("\0").slice(0, -1);
  return strings?.map((text) => Buffer.from(text, "latin1")) ?? null;
}

function readOwnFile(name: string): string | null {
  return orNull(() => readFileSync(`/proc/self/${name}`, "latin1"));
}

function orNull<T>(read: () => T): T | null {
  try {
    return read();
  } catch {
    return null;
  }
}
