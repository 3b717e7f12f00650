import { readFileSync } from "node:fs";
import { join } from "node:path";

/** Returns the code blocks of docs/clients.md that have this language. */
export function examplesIn(language: "js" | "ts"): readonly string[] {
  const page = readFileSync(join(import.meta.dir, "../../docs/clients.md"), "utf8");
  return Array.from(
    page.matchAll(new RegExp(`^\`{3}${language}\n(.+?)^\`{3}`, "gms")),
    ([, code = ""]) => code,
  );
}

/** Returns the programs of that page by the name of their file. Their first line is the command that runs them. */
export function examplePrograms(): ReadonlyMap<string, string> {
  return new Map(
    examplesIn("js").flatMap((code) => {
      const [, file] = /^\/\/ .*node (\w+\.mjs)/.exec(code) ?? [];
      return file === undefined ? [] : [[file, code]];
    }),
  );
}
