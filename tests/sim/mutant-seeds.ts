/** Writes `Mutant.seed` into the files of mutants/. */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";

const DIRECTORY = resolve(import.meta.dir, "mutants");

/** Returns the path of the file that defines the mutant. */
export function definitionOf(name: string): string {
  const path = readdirSync(DIRECTORY)
    .map((file) => resolve(DIRECTORY, file))
    .find((each) => readFileSync(each, "utf8").includes(` name: "${name}",\n`));
  if (path === undefined) throw new TypeError(`no file has a line with the name ${name}`);
  return path;
}

/** Returns `source` with the seed in the line after the mutant's name. */
export function withKeptSeed(source: string, name: string, seed: number): string {
  const lines = new RegExp(`^( +)(name: "${name}",\n)(?: +seed: \\d+,\n)?`, "m");
  return source.replace(lines, `$1$2$1seed: ${seed},\n`);
}

export function keepSeed(name: string, seed: number): void {
  const path = definitionOf(name);
  writeFileSync(path, withKeptSeed(readFileSync(path, "utf8"), name, seed));
}
