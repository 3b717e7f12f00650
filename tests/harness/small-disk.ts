/** A small disk, which is quickly full. Only root on Linux can mount one. */
import { existsSync, rmSync, statfsSync, writeFileSync } from "node:fs";
import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import type { Deployment } from "./deployment.ts";
import { runSync } from "./commands.ts";

/** Whether this process may mount a disk. */
export const CAN_MOUNT = process.platform === "linux" && process.getuid?.() === 0 && canMount();

/** Only ext4 takes direct writes. It needs a loop device, so a machine without one gets a tmpfs instead. */
type DiskKind = "tmpfs" | "ext4";

export class SmallDisk {
  readonly directory: string;

  private constructor(directory: string) {
    this.directory = directory;
  }

  /** Creates the directory and mounts a disk of this size there. */
  static async create(directory: string, megabytes: number, kind: DiskKind = "tmpfs"): Promise<SmallDisk> {
    await mkdir(directory, { recursive: true });
    if (kind === "ext4" && existsSync("/dev/loop0") && Bun.which("mkfs.ext4") !== null) {
      const image = `${directory}.img`;
      runSync("mkfs.ext4", "-q", "-b", "4096", "-m", "0", image, `${megabytes}M`);
      runSync("mount", "-o", "loop", image, directory);
      rmSync(image);
    } else runSync("mount", "-t", "tmpfs", "-o", `size=${megabytes}m`, "tmpfs", directory);
    return new SmallDisk(directory);
  }

  /** Mounts a disk in the directory of a deployment, until that is closed. */
  static async of(
    deployment: Deployment,
    name: string,
    megabytes: number,
    kind?: DiskKind,
  ): Promise<SmallDisk> {
    const disk = await SmallDisk.create(join(deployment.directory, name), megabytes, kind);
    deployment.defer(() => disk.unmount());
    return disk;
  }

  /** Uses all free space. */
  fill(): void {
    const { bavail, bsize } = statfsSync(this.directory);
    const path = join(this.directory, "filler");
    try {
      writeFileSync(path, Buffer.alloc(bavail * bsize), { flag: "a" });
    } catch (error) {
      // Another process has used the space first, so the disk is full as well.
      if (!(error instanceof Error && "code" in error && error.code === "ENOSPC")) throw error;
    }
  }

  /** Frees the space that `fill` has used. */
  async free(): Promise<void> {
    await rm(join(this.directory, "filler"), { force: true });
  }

  /** All processes that use the disk must have ended. */
  unmount(): void {
    runSync("umount", this.directory);
  }
}

/** Mounts a disk in a mount namespace that disappears with the command. */
function canMount(): boolean {
  try {
    return Bun.spawnSync(["unshare", "--mount", "mount", "-t", "tmpfs", "tmpfs", "/mnt"]).exitCode === 0;
  } catch {
    return false;
  }
}
