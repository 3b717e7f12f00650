/** Installs packages into a project outside the checkout. Needs the npm registry. */
import { $ } from "bun";
import { existsSync } from "node:fs";
import { packClient } from "../../src/release/client-package.ts";

const INSTALLERS = {
  npm: ["npm", "install", "--ignore-scripts", "--no-audit", "--no-fund"],
  bun: [process.execPath, "add"],
} as const;

export type Installer = keyof typeof INSTALLERS;

/** Creates the project if it does not exist. */
export async function install(
  project: string,
  packages: readonly string[],
  installer: Installer,
): Promise<void> {
  if (!existsSync(`${project}/package.json`)) await Bun.write(`${project}/package.json`, "{}");
  await $`${INSTALLERS[installer]} ${packages}`.cwd(project).quiet();
}

/** Packs raftkv-client from the files of the last `make generate`, and installs it. */
export async function installClient(project: string, installer: Installer = "npm"): Promise<void> {
  await packClient(`${project}/raftkv-client.tgz`);
  await install(project, ["./raftkv-client.tgz"], installer);
}
