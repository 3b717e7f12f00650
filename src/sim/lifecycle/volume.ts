import { readFragment } from "../../engine/storage/rebuild/log-fragment.ts";
import { firstRecordOf } from "../../engine/storage/text-record.ts";
import { MemoryDirectory, MemoryFile } from "../world/memory-disk.ts";
import { ExpectedDurableState } from "./obligations.ts";

const LOG_PATH_PATTERN = /^server_\d+\/log-/;
/** Matches the member's current `synced-end` file, but not one in a set-aside directory. */
const SYNCED_END_PATH_PATTERN = /^server_\d+\/synced-end$/;

export interface VolumeFile {
  /** The path relative to the volume's root. */
  readonly path: string;
  readonly name: string;
  readonly parent: MemoryDirectory;
  readonly file: MemoryFile;
}

/** A simulated disk volume, which can be mounted at any machine's data directory. */
export class Volume {
  readonly root: MemoryDirectory;
  readonly expectedDurableState: ExpectedDurableState;

  constructor(
    root: MemoryDirectory = new MemoryDirectory(),
    obligations: ExpectedDurableState = new ExpectedDurableState(),
  ) {
    this.expectedDurableState = obligations;
    this.root = root;
  }

  get hasMemberFiles(): boolean {
    return this.files().some(({ path }) => /^server_\d+\//.test(path));
  }

  files(): readonly VolumeFile[] {
    return filesIn(this.root, "");
  }

  /** Returns the non-empty files, except the disk reserve. */
  dataFiles(): readonly VolumeFile[] {
    return this.files().filter(({ name, file }) => name !== "reserve" && file.size > 0);
  }

  /** Returns the member's current log files, in order. */
  logFiles(): readonly VolumeFile[] {
    return this.dataFiles().filter(({ path }) => LOG_PATH_PATTERN.test(path));
  }

  notePowerCut(): void {
    this.expectedDurableState.hasLostPower = true;
    this.#tolerateLogLossIfUndetectable();
  }

  /** Records that a fault has damaged a file. Call it after the file has been changed. */
  noteDamage({ path }: VolumeFile): void {
    this.expectedDurableState.isLogDamaged ||= LOG_PATH_PATTERN.test(path);
    this.expectedDurableState.isSyncedEndFileDamaged ||= SYNCED_END_PATH_PATTERN.test(path);
    this.#tolerateLogLossIfUndetectable();
  }

  /** Clears the damage flags, once the member has restarted and repaired its files. */
  clearDamageFlags(): void {
    this.expectedDurableState.isLogDamaged = false;
    this.expectedDurableState.isSyncedEndFileDamaged = false;
  }

  /**
   * Tells the simulator's checks to tolerate lost log entries if the member cannot detect the loss. A member detects
   * lost entries by comparing its log with the index in the `synced-end` file. After a power cut, that index can be too
   * low. If the log is damaged only beyond that index, the damage looks like an ordinary torn write.
   */
  #tolerateLogLossIfUndetectable(): void {
    if (!this.expectedDurableState.isLogDamaged || !this.expectedDurableState.hasLostPower) return;
    const mark = this.files().find(({ path }) => SYNCED_END_PATH_PATTERN.test(path));
    const { index = 0 }: { index?: number } = JSON.parse(firstRecordOf(mark?.file.read() ?? null) ?? "{}");
    const fragments = this.logFiles().map(({ name, file }) => readFragment(name, Buffer.from(file.read())));
    if (fragments.some(({ lastIndex }) => lastIndex >= index)) this.expectedDurableState.tolerateLogLoss();
  }

  /** Writes back the page cache, as an unmount does. */
  sync(): void {
    syncAll(this.root);
  }

  copy(): Volume {
    this.sync();
    const copy = new Volume(this.root.copyDurableState(), this.expectedDurableState.copy());
    copy.sync();
    return copy;
  }
}

function filesIn(parent: MemoryDirectory, prefix: string): readonly VolumeFile[] {
  return parent.names().flatMap((name) => {
    const [node, path] = [parent.get(name), prefix + name];
    if (node instanceof MemoryFile) return [{ path, name, parent, file: node }];
    return node === null ? [] : filesIn(node, `${path}/`);
  });
}

function syncAll(directory: MemoryDirectory): void {
  directory.sync();
  for (const node of directory.names().map((name) => directory.get(name))) {
    if (node instanceof MemoryDirectory) syncAll(node);
    else node?.sync();
  }
}
