import { MemoryDirectory, MemoryFile } from "../world/memory-disk.ts";

export interface VolumeFile {
  /** From the top of the volume. */
  readonly path: string;
  readonly name: string;
  readonly parent: MemoryDirectory;
  readonly file: MemoryFile;
}

/** What can be mounted at the data directory of a machine. */
export class Volume {
  readonly root: MemoryDirectory;

  constructor(root: MemoryDirectory = new MemoryDirectory()) {
    this.root = root;
  }

  get hasMember(): boolean {
    return this.files().some(({ path }) => /^server_\d+\//.test(path));
  }

  files(): readonly VolumeFile[] {
    return filesIn(this.root, "");
  }

  /** Returns the files whose content means something. */
  dataFiles(): readonly VolumeFile[] {
    return this.files().filter(({ name, file }) => name !== "reserve" && file.size > 0);
  }

  /** Writes back the page cache, as an unmount does. */
  sync(): void {
    syncAll(this.root);
  }

  copy(): Volume {
    this.sync();
    const copy = new Volume(this.root.durableCopy());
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
