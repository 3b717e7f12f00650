/** The storage of a simulated machine: the volume that is mounted at the data directory, and injected I/O errors. */
import { RaftKvError } from "../../base/errors.ts";
import type { FileSystem } from "../../engine/storage/fs/file-system.ts";
import { Violation } from "../checks/violation.ts";
import type { SimEnvironment } from "../environment.ts";
import { delayedFileSystem } from "../world/disk.ts";
import { MemoryDirectory, type MemoryFile } from "../world/memory-disk.ts";
import { MemoryDisk, type FileOperation } from "../world/memory-file-system.ts";
import { SlowReads } from "../world/os/slow-reads.ts";
import type { SimProcess } from "../world/process.ts";
import type { WriteLedger } from "./ledger.ts";
import { Volume } from "./volume.ts";

const MOUNT_POINT = "data";
export const DATA_DIRECTORY = "/data";

/**
 * For each error code, the file operations that fail with it. EACCES simulates a chown to another user, after which a
 * file can still be removed or renamed.
 */
const FAILING_OPERATIONS_BY_ERRNO = {
  EIO: /^(?:readFile|read\.read)/,
  EACCES: /^(?:readFile|writeFile|open|lock)/,
  EROFS: /^(?:writeFile|rename|link|remove|openAppend|lock|append\.(?:append|pad|overwrite|truncate))/,
  EMFILE: /^(?:readFile|writeFile|open|lock|listDirectory)/,
} as const;

/** The operations that modify a file by path instead of through an open handle. */
const PATH_BASED_WRITE_OPS_PATTERN = /^(?:writeFile|rename|removeFile|openAppend)$/;
const DESTRUCTIVE_OPERATIONS = /^(?:writeFile|rename|removeFile|append\.truncate)$/;

export interface InjectedIoError {
  readonly code: keyof typeof FAILING_OPERATIONS_BY_ERRNO;
  readonly pathPattern: RegExp;
  /** The files that existed when the error was injected. EACCES applies only to these, because it simulates a chown. */
  readonly filesAtInjection: ReadonlySet<MemoryFile>;
}

export class Drive {
  readonly injectedErrors: Set<InjectedIoError> = new Set();
  readonly disk: MemoryDisk;
  readonly slowReads: SlowReads = new SlowReads();
  onOperation: (name: FileOperation["name"]) => void = () => {};
  readonly #root = new MemoryDirectory();
  readonly #environment: SimEnvironment;
  readonly #ledgerOfWrites: WriteLedger;
  #volume = new Volume();

  constructor(environment: SimEnvironment, ledger: WriteLedger) {
    this.#environment = environment;
    this.#ledgerOfWrites = ledger;
    this.disk = new MemoryDisk(this.#root);
    this.mount(this.#volume);
  }

  get volume(): Volume {
    return this.#volume;
  }

  /** Mounts `volume` at the data directory. Files that are already open stay on the former volume. */
  mount(volume: Volume): void {
    this.#volume.sync();
    this.#volume = volume;
    this.#ledgerOfWrites.volumes.add(volume);
    this.#root.set(MOUNT_POINT, volume.root);
    this.#root.sync();
  }

  /** Mounts `volume` in place of the current one, whose files no longer count as copies of any write. */
  replaceVolume(volume: Volume): void {
    this.#ledgerOfWrites.volumes.delete(this.#volume);
    this.mount(volume);
  }

  /**
   * Returns the file system for one process. An operation takes effect at once, and only its result is delayed. The
   * exception is fsync, which takes effect after the delay.
   *
   * Suppose that a member verifies its directory, and then starts a write. If the write took effect after a delay, a
   * fault could swap the volume meanwhile, and the write would hit the wrong volume. The simulator excludes that race,
   * because no program that uses paths could avoid it.
   */
  createFileSystem(subject: string, clock: SimProcess): FileSystem {
    const { random, settings, fail } = this.#environment;
    const latency = (): Promise<void> =>
      new Promise((resolve) => {
        clock.scheduleIoCallback(
          random.intSkewedToMin(settings.disk.latencyMinUs, settings.disk.latencyMaxUs),
          resolve,
        );
      });
    let own: Volume | null = null;
    const files = this.disk.mount(({ name, path, renameDestination = path }) => {
      this.#throwIfErrorInjected(name, path);
      this.onOperation(name);
      const what = `${subject} calls ${name} for ${renameDestination}`;
      if (PATH_BASED_WRITE_OPS_PATTERN.test(name) && (own ??= this.#volume) !== this.#volume)
        fail(new Violation("Foreign files are untouched", `${what} on a volume that was mounted later`));
      if (DESTRUCTIVE_OPERATIONS.test(name))
        this.#ledgerOfWrites.scheduleDataLossCheck(
          this.#volume,
          renameDestination.slice(DATA_DIRECTORY.length + 1),
          what,
        );
      return null;
    });
    return delayedFileSystem(
      files,
      (operation) => operation().finally(latency),
      (_, sync) => latency().then(sync),
      () => () => {},
      (file, path) => {
        const readInto: typeof file.readInto = (...place) => {
          this.#throwIfErrorInjected("read.readInto", path);
          return file.readInto(...place);
        };
        return this.slowReads.wrap({ ...file, readInto }, clock);
      },
    );
  }

  #throwIfErrorInjected(name: FileOperation["name"], path: string): void {
    for (const { code, pathPattern, filesAtInjection } of this.injectedErrors) {
      if (!FAILING_OPERATIONS_BY_ERRNO[code].test(name) || !pathPattern.test(path)) continue;
      const file = this.#volume.files().find((each) => path === `${DATA_DIRECTORY}/${each.path}`)?.file;
      if (name.startsWith("read") && file === undefined) continue;
      if (code === "EACCES" && (file === undefined || !filesAtInjection.has(file))) continue;
      const cause = Object.assign(new Error(code), { code });
      throw new RaftKvError(code === "EMFILE" ? "diskFull" : "io", `cannot use ${path}: ${code}`, { cause });
    }
  }
}
