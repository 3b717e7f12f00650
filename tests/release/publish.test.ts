import { $ } from "bun";
import { expect, test } from "bun:test";
import { mkdir, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { version } from "../../package.json";
import { temporaryDirectory } from "../cli/temporary-directory.ts";
import { readPage, ROOT } from "../system/manual/pages.ts";

const IMAGE = "registry.invalid/team/store";
const ASSETS = ["raftkv-1.tgz", "raftkv-client-1.tgz", "raftkv-1-linux-x64.tar.gz"];
const IMAGES = ["image-x64.tar", "image-arm64.tar", "image-etcd-x64.tar", "image-etcd-arm64.tar"];
const FILES = [...ASSETS, ...IMAGES, "raftkv-1-linux-x64.tested"];

/** Runs publish.sh with tools that only print their arguments. */
async function publish(image: string, files: readonly string[]): Promise<$.ShellOutput> {
  await using directory = await temporaryDirectory();
  const bin = join(directory.path, "bin");
  await mkdir(bin);
  await writeFile(join(bin, "tool"), '#!/bin/sh\necho "$@"\n', { mode: 0o755 });
  for (const tool of ["podman", "helm", "gh", "shasum"]) await symlink("tool", join(bin, tool));
  for (const file of files) await writeFile(join(directory.path, file), file);
  const env = { PATH: `${bin}:${process.env["PATH"]}` };
  return await $`${ROOT}/src/release/publish.sh ${directory.path} 1 ${image} linux-x64`
    .env(env)
    .nothrow()
    .quiet();
}

test("a release is announced after both images and the chart are pushed", async () => {
  const output = (await publish(IMAGE, FILES)).text();
  expect(output.match(/\w+:\/\/\S+$|^release create v1/gm)?.map(String)).toEqual([
    `docker://${IMAGE}:1`,
    `docker://${IMAGE}-etcd:1`,
    `oci://${IMAGE}/charts`,
    "release create v1",
  ]);
  expect(output).toContain(`${ASSETS.join(" ")} SHA256SUMS TESTED.txt`);
});

test.each(FILES)("nothing is published without %s", async (missing) => {
  const result = await publish(
    IMAGE,
    FILES.filter((file) => file !== missing),
  );
  expect([result.exitCode, result.text()]).toEqual([1, ""]);
  expect(result.stderr.toString()).toContain(`${missing} is missing`);
});

test.each(["raftkv", "team/raftkv"])("nothing is published as %s, which names no registry", async (image) => {
  const result = await publish(image, FILES);
  expect([result.exitCode, result.text()]).toEqual([1, ""]);
});

test.each([
  [`v${version}`, 0],
  ["v0.0.1", 2],
])("make check-tag TAG=%s exits with %d", async (tag, code) => {
  expect((await $`make -C ${ROOT} check-tag TAG=${tag}`.nothrow().quiet()).exitCode).toBe(code);
});

test("the release workflow builds every platform of the Makefile", () => {
  const built = readPage(".github/workflows/release.yml").match(/(?<=platform: )[\w-]+/g) ?? [];
  expect(readPage("Makefile")).toContain(`\nPLATFORMS := ${built.join(" ")}\n`);
});
