/**
 * Changes the source while it is loaded: `bun --preload`. MUTATION is one mutation as JSON, which is applied. PROBES is a
 * JSON file of mutations, which are not applied: the process counts how often it executes the code of each.
 */
import { afterAll } from "bun:test";
import { appendFileSync, readFileSync } from "node:fs";
import { resolve } from "node:path";
import { configureGlobal } from "fast-check";
import type { Mutation } from "./mutations.ts";

const { MUTATION, PROBES } = Bun.env;
const probed: Mutation[] = PROBES === undefined ? [] : JSON.parse(readFileSync(PROBES, "utf8"));
export const executions = probed.map(() => 0);

// The same verdict in every run, and no time spent on shrinking a counterexample.
configureGlobal({ seed: 1, endOnFailure: true });

if (MUTATION !== undefined) {
  const { file, start, end, text }: Mutation = JSON.parse(MUTATION);
  rewrite(file, (source) => source.slice(0, start) + text + source.slice(end));
}

if (PROBES !== undefined) {
  Object.assign(globalThis, { executions });
  const insertions = probed.flatMap(({ file, kind, start, end }, index) => {
    const count = `globalThis.executions[${index}]++`;
    if (kind === "removed" || kind === "swapped") return [{ file, at: start, text: `${count};` }];
    return [
      { file, at: start, text: `(${count},` },
      { file, at: end, text: ")" },
    ];
  });
  for (const [file, inFile] of Map.groupBy(insertions, (each) => each.file)) {
    // A statement and an expression can begin at one place. The statement's probe is inserted last, so it comes first.
    const lastFirst = inFile.toSorted(
      (a, b) => b.at - a.at || Number(a.text.endsWith(";")) - Number(b.text.endsWith(";")),
    );
    rewrite(file, (source) =>
      lastFirst.reduce((all, { at, text }) => all.slice(0, at) + text + all.slice(at), source),
    );
  }
  if (Bun.env.NODE_ENV === "test") afterAll(saveExecutions);
}

/** Adds a line with the counts of a test file or seed. */
export function saveExecutions(): void {
  if (PROBES !== undefined) appendFileSync(`${PROBES}.executions`, `${JSON.stringify(executions)}\n`);
}

function rewrite(file: string, change: (source: string) => string): void {
  Bun.plugin({
    name: file,
    setup(build) {
      build.onLoad({ filter: new RegExp(`^${RegExp.escape(resolve(file))}$`) }, ({ path }) => {
        return { contents: change(readFileSync(path, "utf8")), loader: "ts" };
      });
    },
  });
}
