/** Reads the examples of the manual. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { requireDefined } from "../../../src/base/assert.ts";
import type { Deployment } from "../../harness/deployment.ts";

export const ROOT: string = join(import.meta.dir, "../../..");

export interface Example {
  /** On one line, without the prompt and the comment. */
  readonly command: string;
  /** The comment after the command, without the "#". */
  readonly comment: string;
  /** The lines that the page shows below the command. */
  readonly output: string;
}

export function readPage(path: string): string {
  return readFileSync(join(ROOT, path), "utf8");
}

/** Returns the text from a heading to the next heading of any level. Throws if the page lacks the heading. */
export function sectionOf(page: string, heading: string): string {
  const section = page.split(/^#+ /m).find((each) => each.startsWith(`${heading}\n`));
  return requireDefined(section, `the page has the heading "${heading}"`);
}

/** Returns the code blocks that have this language; "" for those without one. */
export function blocksIn(text: string, language: string): readonly string[] {
  return Array.from(text.matchAll(/^ *```(\w*)\n(.*?)^ *```/gms))
    .filter(([, found]) => found === language)
    .map((match) => match[2] ?? "");
}

/** Returns the commands that follow a "$" prompt, in order. */
export function commandsIn(text: string): readonly Example[] {
  const examples = blocksIn(text, "").flatMap((block) => block.split(/^ *\$ /m).slice(1));
  return examples.map((example) => {
    const [line = "", ...output] = example.replaceAll(/\\\n */g, "").split("\n");
    const [command = "", comment = ""] = line.split(/ +# /);
    return { command, comment, output: output.join("\n").trim() };
  });
}

/** Replaces the default ports of the frontend and of three members with those of a deployment. */
export function withPortsOf(cluster: Deployment, text: string): string {
  return text.replaceAll(/\b(?:8001|900[123])\b/g, (port) =>
    String(
      port === "8001"
        ? cluster.frontendPort
        : cluster
            .address(Number(port) - 9001)
            .split(":")
            .at(-1),
    ),
  );
}
