import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { RaftKvError } from "../../../src/base/errors.ts";
import { loadConfig, parseConfig } from "../../../src/base/config/config.ts";
import { DEFAULTS, file } from "./sample-config.ts";

describe("loading", () => {
  let directory = "";
  beforeAll(async () => {
    directory = await mkdtemp(join(tmpdir(), "raftkv-config-"));
  });
  afterAll(() => rm(directory, { recursive: true }));

  test("I2: a missing file that was named is refused in one line", async () => {
    const path = join(directory, "absent.ini");
    await expect(loadConfig(path)).rejects.toMatchObject({
      code: "io",
      message: `${path}: there is no such file`,
    });
  });

  test("a file is read", async () => {
    const path = join(directory, "read.ini");
    await writeFile(path, `\uFEFF${file({ base_port: "9101" })}`);
    expect((await loadConfig(path)).basePort).toBe(9101);
    expect(await readFile(path, "utf8")).toContain("9101");
  });

  test("an empty file means the defaults", async () => {
    const path = join(directory, "empty.ini");
    await writeFile(path, "");
    expect(await loadConfig(path)).toEqual(DEFAULTS);
  });

  test("a file in UTF-16 is read", async () => {
    const path = join(directory, "utf16.ini");
    await writeFile(path, Buffer.from(`\uFEFF${file({ base_port: "9101" })}`, "utf16le"));
    expect((await loadConfig(path)).basePort).toBe(9101);
  });

  test("data that an earlier release has put into a directory named ~ stays in use", async () => {
    await mkdir(join(directory, "~/state"), { recursive: true });
    const before = process.cwd();
    process.chdir(directory);
    try {
      expect(parseConfig(file({ persistent_state_path: "~/state" }), "config.ini").stateDirectory).toBe(
        "~/state",
      );
    } finally {
      process.chdir(before);
    }
  });

  test("a file that is not UTF-8 is refused", async () => {
    const path = join(directory, "latin1.ini");
    await writeFile(path, Buffer.from(file({ persistent_state_path: "\u00e9" }), "latin1"));
    await expect(loadConfig(path)).rejects.toThrow(`${path}: is not UTF-8 text`);
  });

  test("a path that cannot be read is refused", async () => {
    const error = await loadConfig(directory).catch((error: unknown) => error);
    expect(error).toBeInstanceOf(RaftKvError);
    expect(error).toMatchObject({
      code: "io",
      message: expect.stringContaining(`${directory}: cannot be read: `),
    });
  });
});
