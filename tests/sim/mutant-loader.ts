/** Plants the bug that the environment variable RAFTKV_MUTANT names. To be preloaded: `bun --preload`. */
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { filesOf, mutate } from "./mutants/mutant.ts";
import { mutantNamed } from "./mutants/all.ts";

const mutant = mutantNamed(Bun.env["RAFTKV_MUTANT"] ?? "");

Bun.plugin({
  name: "planted bug",
  setup(build) {
    for (const file of filesOf(mutant)) {
      const path = resolve(import.meta.dir, "../..", file);
      const contents = mutate(mutant, file, readFileSync(path, "utf8"));
      const filter = new RegExp(`/${file.replaceAll(".", "\\.")}$`);
      // It must not be async: `require` would fail (base/shapes/lazy-shape.ts).
      build.onLoad({ filter }, () => ({ contents, loader: "ts" }));
    }
  },
});
