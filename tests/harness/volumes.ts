/**
 * Volumes that are mounted on data directories. As root, each is a tmpfs in a private mount namespace, and members run there as an
 * unprivileged user. Otherwise a volume is a directory, and renames stand in for mounts.
 */
import { existsSync, readdirSync, readFileSync, renameSync } from "node:fs";
import { join } from "node:path";
import { $ } from "bun";
import { requireDefined } from "../../src/base/assert.ts";
import { CAN_MOUNT } from "./small-disk.ts";

const NOBODY = 65_534;
/** A tmpfs takes memory only for its files. */
const SIZE = "4g";
const OWNER = CAN_MOUNT ? `${NOBODY}:${NOBODY}` : `${process.getuid?.()}:${process.getgid?.()}`;

export class Volumes implements AsyncDisposable {
  readonly #directory: string;
  /** Keeps the namespace alive until its stdin is closed. */
  readonly #holder: Bun.Subprocess | null;
  /** The volumes on each mount point. The last one hides the earlier ones. */
  readonly #mounted = new Map<string, string[]>();
  #count = 0;

  private constructor(directory: string, holder: Bun.Subprocess | null) {
    this.#directory = directory;
    this.#holder = holder;
  }

  static async create(directory: string): Promise<Volumes> {
    await $`chown ${OWNER} ${directory}`;
    if (!CAN_MOUNT) return new Volumes(directory, null);
    const holder = Bun.spawn(["unshare", "--mount", "sh", "-c", "echo; exec cat"], {
      stdin: "pipe",
      cwd: directory,
    });
    await holder.stdout.getReader().read();
    return new Volumes(directory, holder);
  }

  /** The start of a command that runs as a member does. */
  get asMember(): readonly string[] {
    const user = [`--reuid=${NOBODY}`, `--regid=${NOBODY}`, "--clear-groups", "--pdeathsig=KILL"];
    return CAN_MOUNT ? [...this.#inside, "setpriv", ...user] : [];
  }

  /** Resolves to the name of a new volume, which is empty or a copy of `original`. */
  async add(original?: string): Promise<string> {
    const volume = join(this.#directory, `volume-${this.#count++}`);
    await $`mkdir ${volume}`;
    if (CAN_MOUNT)
      await $`${this.#inside} mount -t tmpfs -o size=${SIZE},mode=700,uid=${NOBODY} tmpfs ${volume}`;
    if (original !== undefined) await $`cp -a ${this.path(original)}/. ${this.path(volume)}`;
    return volume;
  }

  /** Frees a volume that is not mounted. */
  async discard(volume: string): Promise<void> {
    await (CAN_MOUNT ? $`${this.#inside} umount --lazy ${volume}` : $`rm -r ${volume}`);
  }

  /** Returns where this process finds the files of a volume now. */
  path(volume: string): string {
    if (this.#holder !== null) return `/proc/${this.#holder.pid}/root${volume}`;
    return [...this.#mounted].find(([, stack]) => stack.at(-1) === volume)?.[0] ?? volume;
  }

  on(point: string): string {
    return requireDefined(this.#mounted.get(point)?.at(-1), `a volume is on ${point}`);
  }

  async mount(point: string, volume: string): Promise<void> {
    if (CAN_MOUNT) await $`mkdir -p ${point} && ${this.#inside} mount --bind ${volume} ${point}`;
    else {
      if (existsSync(point)) renameSync(point, this.on(point));
      renameSync(volume, point);
    }
    this.#mounted.set(point, [...(this.#mounted.get(point) ?? []), volume]);
  }

  /** Resolves to the volume that was on top. */
  async unmount(point: string): Promise<string> {
    const volume = this.on(point);
    this.#mounted.get(point)?.pop();
    if (CAN_MOUNT) await $`${this.#inside} umount --lazy ${point}`;
    else {
      renameSync(point, volume);
      if (this.#mounted.get(point)?.length !== 0) renameSync(this.on(point), point);
    }
    return volume;
  }

  /** Needs `CAN_MOUNT`, and a stopped member. */
  async remount(point: string, mode: "ro" | "rw"): Promise<void> {
    await $`${this.#inside} mount -o remount,bind,${mode} ${point}`;
  }

  /** Uses all free space, and resolves to a function that frees it. Needs `CAN_MOUNT`. */
  async fill(volume: string): Promise<() => Promise<unknown>> {
    const filler = join(this.path(volume), "filler");
    await $`${this.#inside} mount -o remount,size=128m ${volume}`;
    await $`dd if=/dev/zero of=${filler} bs=1M count=128`.nothrow().quiet();
    return () => $`rm ${filler} && ${this.#inside} mount -o remount,size=${SIZE} ${volume}`;
  }

  /** Gives all files back to the user of the members. */
  async restoreRights(volume: string): Promise<void> {
    // A running member deletes files meanwhile.
    await $`chmod -R u+rwX ${this.path(volume)}; chown -R ${OWNER} ${this.path(volume)}`.nothrow().quiet();
  }

  /** Returns the name and a hash of everything on a volume. */
  contents(volume: string): readonly string[] {
    const root = this.path(volume);
    return readdirSync(root, { recursive: true, withFileTypes: true })
      .map((entry) => {
        const path = join(entry.parentPath, entry.name);
        return `${path.slice(root.length)} ${entry.isFile() ? Bun.hash(readFileSync(path)) : ""}`;
      })
      .toSorted();
  }

  get #inside(): readonly string[] {
    return ["nsenter", `--target=${this.#holder?.pid}`, "--mount", "--wd"];
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#holder?.kill();
    await this.#holder?.exited;
  }
}
