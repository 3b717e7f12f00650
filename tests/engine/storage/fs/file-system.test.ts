import { expect, test } from "bun:test";

import { replaceFile } from "../../../../src/engine/storage/fs/durable-files.ts";
import { onBothFileSystems } from "./both-file-systems.ts";
import { refusal } from "../sample-log.ts";

const text = (bytes: Uint8Array | null) => (bytes === null ? null : Buffer.from(bytes).toString());

const buffersOf = (count: number, length: number): Buffer[] =>
  Array.from({ length: count }, (_, n) => Buffer.alloc(n % 7 === 0 ? 0 : length, `${n},`));

onBothFileSystems((fresh) => {
  test("reading a missing file or listing a missing directory gives null", async () => {
    const { fs, directory } = await fresh();
    expect(await fs.readFile(`${directory}/none`)).toBeNull();
    expect(await fs.listDirectory(`${directory}/none`)).toBeNull();
    expect(await fs.listDirectory(directory)).toEqual([]);
  });

  test("a directory keeps its identity when it is renamed, and a new one in its place has another", async () => {
    const { fs, directory } = await fresh();
    const [path, moved] = [`${directory}/a`, `${directory}/b`];
    expect(fs.uniqueFileIdOf(path)).toBeNull();
    await fs.makeDirectory(path);
    const identity = fs.uniqueFileIdOf(path);
    await fs.rename(path, moved);
    await fs.makeDirectory(path);
    expect(fs.uniqueFileIdOf(moved)).toBe(identity);
    expect(fs.uniqueFileIdOf(path)).not.toBe(identity);
  });

  test("overwriting replaces the first bytes of a file, and extends a shorter one", async () => {
    const { fs, directory } = await fresh();
    const file = await fs.openAppend(`${directory}/mark`);
    for (const content of ["ab", "cdef", "x"]) file.overwrite(Buffer.from(content));
    expect(file.size).toBe(4);
    await file.close();
    expect(text(await fs.readFile(`${directory}/mark`))).toBe("xdef");
  });

  test("writing a file replaces its whole content", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/file`;
    for (const content of ["something long", "short", ""]) {
      await fs.writeFile(path, Buffer.from(content));
      await fs.syncFile(path);
      expect(text(await fs.readFile(path))).toBe(content);
    }
  });

  test("an append of many buffers, or of a large one, has them in their order", async () => {
    const { fs, directory } = await fresh();
    const appends = [buffersOf(9, 10), buffersOf(2500, 100), [Buffer.alloc(300_000, "abc")], []];
    const file = await fs.openAppend(`${directory}/log`);
    for (const buffers of appends) await file.append(buffers);
    const all = Buffer.concat(appends.flat());
    expect(file.size).toBe(all.length);
    await file.close();
    expect(text(await fs.readFile(`${directory}/log`)) === text(all)).toBe(true);
  });

  test("appends go to the end of the file, also after a truncation; strings are UTF-8", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/log`;
    await fs.writeFile(path, Buffer.from("ab"));
    const file = await fs.openAppend(path);
    expect(file.size).toBe(2);
    await file.append("é😀");
    expect(file.size).toBe(8);
    await file.truncate(4);
    await file.append(Buffer.from("z"));
    await file.sync();
    expect(file.size).toBe(5);
    await file.close();
    expect(text(await fs.readFile(path))).toBe("abéz");
    const again = await fs.openAppend(path);
    expect(again.size).toBe(5);
    await again.close();
  });

  test("appends overwrite the padding, and a truncation removes it", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/log`;
    const file = await fs.openAppend(path);
    const seen = async () => [file.size, text(await fs.readFile(path))];
    await file.append("a");
    await file.pad(3);
    await file.append("b");
    expect(await seen()).toEqual([2, "ab\0\0"]);
    await file.append("cde");
    expect(await seen()).toEqual([5, "abcde"]);
    await file.pad(3);
    await file.close();
    const again = await fs.openAppend(path, 3);
    await again.append("f");
    expect(text(await fs.readFile(path))).toBe("abcdef\0\0");
    await again.truncate(6);
    expect([again.size, text(await fs.readFile(path))]).toEqual([6, "abcdef"]);
    await again.close();
  });

  test("P5: a file that was deleted, moved or replaced since it was opened cannot be synced", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/log`;
    const changes = [
      () => fs.removeFile(path),
      () => fs.rename(path, `${directory}/moved`),
      async () => {
        await fs.writeFile(`${directory}/other`, Buffer.from("ab"));
        await fs.rename(`${directory}/other`, path);
      },
    ];
    for (const change of changes) {
      const file = await fs.openAppend(path);
      await file.append("ab");
      await file.sync();
      expect(fs.exists(path)).toBeTrue();
      await change();
      // The file system of the operating system may trust the path for 5 ms.
      await Bun.sleep(10);
      await file.append("cd");
      const error = await refusal(file.sync());
      expect(error.code).toBe("io");
      expect(error.message).toContain(path);
      await file.close();
    }
    expect([fs.exists(`${directory}/moved`), fs.exists(`${directory}/none`)]).toEqual([true, false]);
  });

  test("an append of 5 MB is complete", async () => {
    const { fs, directory } = await fresh();
    const file = await fs.openAppend(`${directory}/log`);
    await file.append("x".repeat(5_000_000));
    await file.append("y");
    await file.close();
    expect((await fs.readFile(`${directory}/log`))?.length).toBe(5_000_001);
  });

  test("a file can be read from any offset; only at its end the result is shorter", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/file`;
    await fs.writeFile(path, Buffer.from("0123456789"));
    const file = await fs.openRead(path);
    expect(file?.size).toBe(10);
    const read = async (offset: number, maxBytes: number) =>
      text((await file?.read(offset, maxBytes)) ?? null);
    expect(await read(0, 4)).toBe("0123");
    expect(await read(8, 4)).toBe("89");
    expect(await read(0, 100)).toBe("0123456789");
    expect(await read(10, 4)).toBe("");
    expect(await read(99, 4)).toBe("");
    expect(await read(3, 0)).toBe("");
    await file?.close();
  });

  test("changing the bytes that were read does not change the file", async () => {
    const { fs, directory } = await fresh();
    await fs.writeFile(`${directory}/file`, Buffer.from("abc"));
    const file = await fs.openRead(`${directory}/file`);
    (await file?.read(0, 3))?.fill(0);
    expect(text((await file?.read(0, 3)) ?? null)).toBe("abc");
    await file?.close();
  });

  test("S6: an open file stays readable after it was removed or replaced", async () => {
    const { fs, directory } = await fresh();
    for (const name of ["removed", "replaced"]) await fs.writeFile(`${directory}/${name}`, Buffer.from(name));
    const removed = await fs.openRead(`${directory}/removed`);
    const replaced = await fs.openRead(`${directory}/replaced`);
    await fs.removeFile(`${directory}/removed`);
    await fs.writeFile(`${directory}/new`, Buffer.from("new content"));
    await fs.rename(`${directory}/new`, `${directory}/replaced`);
    expect(text((await removed?.read(0, 100)) ?? null)).toBe("removed");
    expect(text((await replaced?.read(0, 100)) ?? null)).toBe("replaced");
    expect(await fs.openRead(`${directory}/removed`)).toBeNull();
    await removed?.close();
    await replaced?.close();
  });

  test("an open file reports its size at opening, and what was appended later can be read", async () => {
    const { fs, directory } = await fresh();
    const writer = await fs.openAppend(`${directory}/log`);
    await writer.append("one");
    const reader = await fs.openRead(`${directory}/log`);
    await writer.append("two");
    expect(reader?.size).toBe(3);
    expect(text((await reader?.read(0, 100)) ?? null)).toBe("onetwo");
    await reader?.close();
    await writer.close();
  });

  test("a rename replaces its target", async () => {
    const { fs, directory } = await fresh();
    await fs.writeFile(`${directory}/a`, Buffer.from("new"));
    await fs.writeFile(`${directory}/b`, Buffer.from("old"));
    await fs.rename(`${directory}/a`, `${directory}/b`);
    expect(await fs.listDirectory(directory)).toEqual(["b"]);
    expect(text(await fs.readFile(`${directory}/b`))).toBe("new");
  });

  test("directories are created with their parents, listed in order, and removed only when empty", async () => {
    const { fs, directory } = await fresh();
    await fs.makeDirectory(`${directory}/x/y`);
    await fs.makeDirectory(`${directory}/x/y`);
    await fs.syncDirectory(`${directory}/x`);
    for (const name of ["c", "a", "b"]) await fs.writeFile(`${directory}/x/${name}`, Buffer.from(name));
    expect(await fs.listDirectory(`${directory}/x`)).toEqual(["a", "b", "c", "y"]);
    await fs.removeDirectory(`${directory}/x`);
    expect(await fs.listDirectory(directory)).toEqual(["x"]);
    await fs.removeDirectory(`${directory}/x/y`);
    await fs.removeDirectory(`${directory}/x/y`);
    for (const name of ["a", "b", "c", "c"]) await fs.removeFile(`${directory}/x/${name}`);
    await fs.removeDirectory(`${directory}/x`);
    expect(await fs.listDirectory(directory)).toEqual([]);
  });

  test("a failed call is an io error with the path, in one line", async () => {
    const { fs, directory } = await fresh();
    const missing = `${directory}/none/file`;
    await fs.writeFile(`${directory}/file`, Buffer.from(""));
    const calls = [
      () => fs.writeFile(missing, Buffer.from("x")),
      () => fs.syncFile(missing),
      () => fs.rename(missing, `${directory}/b`),
      () => fs.syncDirectory(`${directory}/none`),
      () => fs.openAppend(missing),
      () => fs.lock(missing),
      () => fs.readFile(directory),
      () => fs.openRead(directory),
      () => fs.openAppend(directory),
    ];
    for (const call of calls) {
      const error = await refusal(call());
      expect(error.code).toBe("io");
      expect(error.message).toContain(directory);
      expect(error.message).not.toContain("\n");
    }
    expect((await refusal(fs.listDirectory(`${directory}/file`))).code).toBe("io");
    expect(await fs.openRead(missing)).toBeNull();
  });

  test("P10: a lock can be taken again only after it was released", async () => {
    const { fs, directory } = await fresh();
    const first = await fs.lock(`${directory}/lock`);
    expect(first).not.toBeNull();
    expect(await fs.lock(`${directory}/lock`)).toBeNull();
    expect(await fs.listDirectory(directory)).toEqual(["lock"]);
    await first?.release();
    const second = await fs.lock(`${directory}/lock`);
    expect(second).not.toBeNull();
    await second?.release();
  });

  test("P10: a lock can be taken after its file was removed", async () => {
    const { fs, directory } = await fresh();
    const first = await fs.lock(`${directory}/lock`);
    await fs.removeFile(`${directory}/lock`);
    await first?.release();
    const second = await fs.lock(`${directory}/lock`);
    expect(second).not.toBeNull();
    await second?.release();
  });

  test("P7: replaceFile leaves the new content and no temporary file", async () => {
    const { fs, directory } = await fresh();
    const path = `${directory}/state.json`;
    await fs.writeFile(`${path}.tmp`, Buffer.from("a left-over that is longer"));
    await replaceFile(fs, path, Buffer.from("one"));
    await replaceFile(fs, path, Buffer.from("two"));
    expect(await fs.listDirectory(directory)).toEqual(["state.json"]);
    expect(text(await fs.readFile(path))).toBe("two");
  });
});
