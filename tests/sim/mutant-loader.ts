/** Plants the bug that the environment variable RAFTKV_MUTANT names. To be preloaded: `bun --preload`. */
import { readFileSync } from "node:fs";
import { relative, resolve } from "node:path";
import { filesOf, mutate } from "./mutants/mutant.ts";
import { mutantNamed } from "./mutants/all.ts";

const mutant = mutantNamed(Bun.env["RAFTKV_MUTANT"] ?? "");
const root = resolve(import.meta.dir, "../..");
const files = new Set(filesOf(mutant));

Bun.plugin({
  name: "planted bug",
  setup(build) {
    // It must not be async: `require` would fail (base/shapes/lazy-shape.ts), and that crash would count as the planted bug.
    build.onLoad({ filter: /\/src\/.*\.ts$/ }, ({ path }) => {
      const source = readFileSync(path, "utf8");
      const file = relative(root, path);
      return { contents: files.has(file) ? mutate(mutant, file, source) : source, loader: "ts" };
    });
  },
});
