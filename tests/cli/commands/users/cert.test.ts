import { expect } from "bun:test";
import { rename, rm } from "node:fs/promises";
import { basename, join } from "node:path";
import { raftkv } from "../../raftkv-process.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { longTest } from "../../../long-test.ts";

longTest("no cert command loses a key that cannot be created again", async () => {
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
});

longTest("cert server replaces a certificate only by one for at least the same hosts", async () => {
  await using directory = await temporaryDirectory();
  const cert = (line: string) => raftkv(["cert", ...line.split(" ")], { cwd: directory.path });
  const current = (): Promise<string> => Bun.file(join(directory.path, "server/tls.crt")).text();
  await cert("server 10.0.0.1,fd00::1,db1.example.com");
  const first = await current();
  expect(await cert("server 10.0.0.1,10.0.0.5")).toMatchObject({
    exitCode: 1,
    stderr: expect.stringMatching(/fd00::1,db1.example.com, which the new one would lack.* --out/),
  });
  expect((await cert("server 10.0.0.5 --out fourth")).exitCode).toBe(0);
  expect(await current()).toBe(first);
  for (const hosts of ["DB1.example.com,FD00:0::1,10.0.0.1", "10.0.0.5,10.0.0.1,fd00::1,*.example.com"])
    expect((await cert(`server ${hosts}`)).exitCode).toBe(0);
  expect(await current()).not.toBe(first);
});

longTest("cert replaces the certificate of a client only by one for the same client", async () => {
  await using directory = await temporaryDirectory();
  const cert = (line: string) => raftkv(["cert", ...line.split(" ")], { cwd: directory.path });
  await cert("client alice");
  expect((await cert("server db1 --out alice")).stderr).toMatch(/the client alice.* --out/);
  expect((await cert("client alice")).exitCode).toBe(0);
  await rename(join(directory.path, "alice"), join(directory.path, "bob"));
  expect((await cert("client bob")).stderr).toContain("bob/ has the certificate of the client alice");
});

longTest.each([
  ["server db1", "server/tls.key", "a key without a certificate"],
  ["server db1", "server/ca.crt", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----"],
  ["ca", "ca/ca.key", "a key without a certificate"],
])("cert %s keeps a %s that it has not created", async (line, path, text) => {
  await using directory = await temporaryDirectory();
  await Bun.write(join(directory.path, path), text);
  const { stdout } = await raftkv(["cert", ...line.split(" "), "--json"], { cwd: directory.path });
  expect(await Bun.file(join(directory.path, JSON.parse(stdout).oldFiles, basename(path))).text()).toBe(text);
});
