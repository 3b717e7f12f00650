import { readFile, realpath, stat } from "node:fs/promises";
import { dirname } from "node:path";

/**
 * Lists mount points, including at least those that contain `path`. The path must exist. If two volumes are mounted on
 * top of each other, their mount point is listed twice.
 */
export type MountTableReader = (path: string) => Promise<readonly string[]>;

/**
 * Detects that a directory's volume was unmounted. Without this check, the path would lead to the underlying disk, and
 * the directory would simply look empty.
 */
export class UnmountDetector {
  /** A generation counter, incremented whenever the path may have come to refer to another directory. */
  volumeChangeCount = 0;
  readonly #directory: string;
  readonly #readMountTable: MountTableReader;
  #expectedMountPoints: readonly string[] = [];
  /** The device and inode of the directory. While they stay the same, the mount table is not read again. */
  #deviceAndInode = "";
  #directoryExistedAtLastCheck = false;

  constructor(directory: string, table: MountTableReader = readSystemMountPoints) {
    this.#directory = directory;
    this.#readMountTable = table;
  }

  /** Rejects if a volume that contained the directory at an earlier check is no longer mounted. */
  async requireStillMounted(): Promise<void> {
    // Appending "/." makes an automounter remount a volume that it has unmounted for being idle.
    const found = await stat(`${this.#directory}/.`).catch(() => null);
    const identity = `${found?.dev} ${found?.ino}`;
    if (found !== null && identity === this.#deviceAndInode) return;
    const path = await nearestExistingAncestor(this.#directory);
    const mounted = await this.#readMountTable(path);
    const lost = this.#expectedMountPoints.find(
      (point) => countMountsAt(mounted, point) < countMountsAt(this.#expectedMountPoints, point),
    );
    if (lost !== undefined) this.volumeChangeCount += 1;
    if (lost !== undefined) throw new Error(`the volume at ${lost} is no longer mounted: mount it again`);
    const points = mounted.filter((point) => `${path}/`.startsWith(`${point}/`));
    const isOtherDirectory = found !== null && this.#directoryExistedAtLastCheck;
    const hasChanged =
      isOtherDirectory || (this.#deviceAndInode !== "" && points.length > this.#expectedMountPoints.length);
    // Do not count the change twice if a concurrent call has already recorded the new directory.
    if (hasChanged && (found === null || identity !== this.#deviceAndInode)) this.volumeChangeCount += 1;
    this.#directoryExistedAtLastCheck = found !== null;
    if (points.length >= this.#expectedMountPoints.length) this.#expectedMountPoints = points;
    this.#deviceAndInode = identity;
  }
}

function countMountsAt(points: readonly string[], point: string): number {
  return points.filter((each) => each === point).length;
}

function nearestExistingAncestor(path: string): Promise<string> {
  return realpath(path).catch(() => (path === dirname(path) ? path : nearestExistingAncestor(dirname(path))));
}

/** Resolves to the system's mount points. Without /proc it compares device ids, which misses bind mounts within one device. */
async function readSystemMountPoints(path: string): Promise<readonly string[]> {
  const table = await readFile("/proc/self/mounts", "utf8").catch(() => null);
  if (table !== null) {
    return Array.from(table.matchAll(/^\S* (\S+)/gm), ([, point = ""]) =>
      point.replaceAll(/\\(\d{3})/g, (_, octal: string) => String.fromCodePoint(Number.parseInt(octal, 8))),
    );
  }
  const points: string[] = [];
  for (let below = path; below !== dirname(below); below = dirname(below))
    if ((await stat(below)).dev !== (await stat(dirname(below))).dev) points.push(below);
  return points;
}
