/** Finds the files that a command runs: it follows targets of the Makefile, imports, and paths in strings. Comments do not count. */
import { dirname, join, normalize } from "node:path";

/** The text of each file by its path from the top of the checkout. */
export type Sources = ReadonlyMap<string, string>;

const COMMENTS = /^\s*(?:\/\*[\s\S]*?\*\/|"""[\s\S]*?"""|(?:\/\/|# ).*)/gm;
const PATH = /[\w./-]+/g;
/** That of a relative path, or of an import from the Go module. */
const PATH_START = /^([./]+|raftkv\/)/;
const PYTHON_IMPORT = /^(?:from|import) (\w+)/gm;

/** Returns `command` with the recipes of the targets that it makes, except those of files. */
export function withRecipes(command: string, makefile: string): string {
  const recipes = Array.from(command.matchAll(/\bmake ([\w-]+)(?![\w/-])/g), ([, target]) => {
    const recipe = new RegExp(`^${target}:.*\\n((?:\\t.*\\n)+)`, "m").exec(makefile)?.[1];
    if (recipe === undefined) throw new Error(`the Makefile has no recipe for ${target}`);
    return recipe;
  });
  return [command, ...recipes].join("\n");
}

/** Returns the paths of the sources that `commands` do not reach. */
export function unreached(sources: Sources, commands: string): readonly string[] {
  const byEnding = indexByEnding([...sources.keys()]);
  const reached = new Set(
    commands
      .match(PATH)
      ?.map(normalize)
      .filter((word) => sources.has(word)),
  );
  for (const path of reached) {
    const code = (sources.get(path) ?? "").replaceAll(COMMENTS, "");
    for (const name of namesIn(path, code)) {
      const files = byEnding.get(join(dirname(path), name)) ?? byEnding.get(name.replace(PATH_START, ""));
      for (const file of files ?? []) reached.add(file);
    }
  }
  return [...sources.keys()].filter((path) => !reached.has(path));
}

function namesIn(path: string, code: string): readonly string[] {
  const strings = code.match(/"[^"\n]*"|`[^`]*`/g) ?? [];
  const modules = path.endsWith(".py")
    ? Array.from(code.matchAll(PYTHON_IMPORT), ([, name]) => `${name}.py`)
    : [];
  return [...strings.flatMap((text) => text.match(PATH) ?? []), ...modules];
}

/** Indexes a/b/c.ts as a/b/c.ts, b/c.ts and c.ts. Go names a package by its directory. */
function indexByEnding(paths: readonly string[]): ReadonlyMap<string, readonly string[]> {
  const index = new Map<string, string[]>();
  for (const path of paths) {
    const steps = (path.endsWith(".go") ? dirname(path) : path).split("/");
    for (const at of steps.keys()) {
      const ending = steps.slice(at).join("/");
      index.set(ending, [...(index.get(ending) ?? []), path]);
    }
  }
  return index;
}
