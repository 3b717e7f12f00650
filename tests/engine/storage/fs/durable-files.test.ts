import { expect, spyOn, test } from "bun:test";
import { RaftKvError } from "../../../../src/base/errors.ts";
import { MemoryDisk, type FileFaultChooser } from "../../../../src/sim/world/memory-file-system.ts";
import { makeDirectoryDurably, replaceFile } from "../../../../src/engine/storage/fs/durable-files.ts";

const PATH = "/state.json";

/** The power fails at this operation. */
function failAt(name: "syncDirectory" | "syncFile"): FileFaultChooser {
  return (operation) => (operation.name === name ? { kind: "refuse", message: "EIO: no power" } : null);
}

test("P2: a power loss that leaves both names of a renamed file does not endanger the next version", async () => {
  const disk = new MemoryDisk();
  await disk.mount().writeFile(`${PATH}.tmp`, Buffer.from("left over"));
  await disk.mount().syncDirectory("/");
  const first = replaceFile(disk.mount(failAt("syncDirectory")), PATH, Buffer.from("one"));
  await expect(first).rejects.toThrow("EIO");
  disk.crash((change) => change.kind !== "name" || change.path === PATH);
  const second = replaceFile(disk.mount(failAt("syncFile")), PATH, Buffer.from("two"));
  await expect(second).rejects.toThrow("EIO");
  disk.crash(() => true);
  expect(String(Buffer.from((await disk.mount().readFile(PATH)) ?? []))).toBe("one");
});

test("P2: a file is not replaced unless what it names is durable", async () => {
  const fs = new MemoryDisk().mount();
  const error = new RaftKvError("io", "EIO");
  const failLate = (): Promise<void> => Bun.sleep(1).then(() => Promise.reject(error));
  await expect(replaceFile(fs, PATH, Buffer.from("one"), failLate)).rejects.toBe(error);
  expect(fs.exists(PATH)).toBe(false);
});

test("P5: creating a directory fails if the name of its parent cannot be synced", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/parent");
  const error = new RaftKvError("io", "EIO");
  spyOn(fs, "syncDirectory").mockImplementationOnce(() => Promise.reject(error));
  await expect(makeDirectoryDurably(fs, "/parent/child")).rejects.toBe(error);
});

test("a directory can be created below one that this process may not open", async () => {
  const fs = new MemoryDisk().mount();
  await fs.makeDirectory("/parent");
  const cause = Object.assign(new Error(), { code: "EACCES" });
  spyOn(fs, "syncDirectory").mockImplementationOnce(() =>
    Promise.reject(new RaftKvError("io", "", { cause })),
  );
  await makeDirectoryDurably(fs, "/parent/child");
  expect(await fs.listDirectory("/parent")).toEqual(["child"]);
});

test.each([true, false])(
  "a parent of mode 0711 can be neither listed nor synced; the directory exists: %p",
  async (exists) => {
    const fs = new MemoryDisk().mount();
    await fs.makeDirectory(exists ? "/parent/child" : "/parent");
    const error = new RaftKvError("io", "", { cause: Object.assign(new Error(), { code: "EACCES" }) });
    const [list, sync] = [fs.listDirectory.bind(fs), fs.syncDirectory.bind(fs)];
    spyOn(fs, "listDirectory").mockImplementation((path) =>
      path === "/parent" ? Promise.reject(error) : list(path),
    );
    spyOn(fs, "syncDirectory").mockImplementation((path) =>
      path === "/parent" ? Promise.reject(error) : sync(path),
    );
    await makeDirectoryDurably(fs, "/parent/child");
    expect(await list("/parent")).toEqual(["child"]);
  },
);
