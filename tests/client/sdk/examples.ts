import { blocksIn, readPage } from "../../system/manual/pages.ts";

/** Returns the code blocks of docs/clients.md that have this language. */
export function examplesIn(language: "js" | "ts"): readonly string[] {
  return blocksIn(readPage("docs/clients.md"), language);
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
