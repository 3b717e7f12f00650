/**
 * Runs the programs of docs/clients.md as a reader does. In the section of a language, a code block after "Save this as `NAME`:" is
 * a file, and the block of type sh has the commands. Only the ports are changed.
 */
import { cp, rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { $ } from "bun";
import { PATIENT } from "../harness/settings.ts";
import { Deployment } from "../harness/deployment.ts";
import { TOOLS } from "../harness/programs.ts";
import { ROOT, withPortsOf } from "../system/manual/pages.ts";
import { PYTHON, report } from "./cases.ts";

const PAGE = join(ROOT, "docs/clients.md");
const LANGUAGES = ["Go", "Python", "Java"];

export async function testClients(): Promise<void> {
  const page = await Bun.file(PAGE).text();
  const [, output] = /Every program prints:\n\n```\n(.+?)```/s.exec(page) ?? [];
  if (output === undefined) throw new Error(`${PAGE} does not show what the programs print`);
  await using cluster = await Deployment.create({ settings: PATIENT, tls: true });
  await cluster.startFrontend();
  await cluster.startRaft(3);
  const sections = withPortsOf(cluster, page).split("\n## ");
  for (const language of LANGUAGES) {
    const section = sections.find((each) => each.startsWith(`${language}\n`)) ?? "";
    // Otherwise a program could read the value that the one before it has written.
    await cluster.run("delete", "greeting", "--tls", "alice");
    const { stdout, stderr, exitCode } = await follow(section, language, join(cluster.directory, "alice"));
    const isExpected = exitCode === 0 && stdout.toString().endsWith(output);
    report(`docs/clients.md: ${language}`, isExpected ? null : `${stdout}${stderr}`.slice(-2000));
  }
}

/** Saves the files of a section in an empty directory, and runs its commands there. */
async function follow(section: string, language: string, certificate: string): Promise<$.ShellOutput> {
  const directory = join(TOOLS, "clients", language);
  await rm(directory, { recursive: true, force: true });
  await cp(certificate, join(directory, "alice"), { recursive: true });
  await cp(join(ROOT, "proto/etcd"), join(directory, "etcd"), { recursive: true });
  for (const [, name = "", text = ""] of section.matchAll(/Save this as `(\S+)`:\n\n```\w+\n(.+?)```/gs)) {
    await Bun.write(join(directory, name), text);
  }
  const [, commands = ""] = /```sh\n(.+?)```/s.exec(section) ?? [];
  const env = { ...process.env, PATH: `${dirname(PYTHON)}:${process.env["PATH"]}` };
  return $`timeout 900 sh -ec ${commands}`.cwd(directory).env(env).nothrow().quiet();
}
