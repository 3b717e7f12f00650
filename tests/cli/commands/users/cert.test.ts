import { expect } from "bun:test";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { raftkv } from "../../raftkv-process.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { longTest } from "../../../long-test.ts";

longTest(
  "no cert command loses a key that cannot be created again",
  async () => {
    await using directory = await temporaryDirectory();
    const cwd = directory.path;
    const cert = async (
      line: string,
    ): Promise<{ readonly oldFiles?: string | null; readonly error?: object }> =>
      JSON.parse((await raftkv(["cert", ...line.split(" "), "--json"], { cwd })).stdout);
    const text = (path: string): Promise<string> => Bun.file(join(cwd, path)).text();

    await cert("server db1 --out db1");
    const caKey = await text("ca/ca.key");
    expect(await text(`${(await cert("ca")).oldFiles}/ca.key`)).toBe(caKey);
    expect((await cert("server db1 --out db1")).oldFiles).toBeNull();

    const serverKey = await text("db1/tls.key");
    expect((await cert("client db1")).error).toMatchObject({ code: "failedPrecondition" });
    await rm(join(cwd, "ca"), { recursive: true });
    expect(await text(`${(await cert("server db1 --out db1")).oldFiles}/tls.key`)).toBe(serverKey);
  },
  120_000,
);
