/**
 * Measures which lines the simulator executes, from the TypeScript client down to the engine:
 *
 *   [SEEDS=300] bun tests/sim/executed-lines.ts
 *
 * Prints the lines that no seed executes, and then the share of each folder. A line counts if a statement or the body of an arrow
 * function begins on it, and as executed if all of those on it have run. Files that are never loaded count, too,
 * but the frontend's supervisor and `raftkv/testing` do not: they start real processes.
 */
import { readFileSync } from "node:fs";
import { dirname, relative, resolve } from "node:path";
import { parseSync, Visitor, type Span } from "oxc-parser";

const SEEDS = Number(Bun.env["SEEDS"] ?? 300);
const FOLDERS = ["engine", "routing", "api", "frontend", "client/core", "client/sdk"].map(
  (name) => `src/${name}`,
);
const ROOT = resolve(import.meta.dir, "../..");

interface Probe {
  readonly file: string;
  readonly line: number;
}

const probes: Probe[] = [];

/** Returns the source with a probe before each statement, which marks its place in `globalThis.executed`. */
function instrument(file: string): string {
  const source = readFileSync(resolve(ROOT, file), "utf8");
  const insertions: { readonly at: number; readonly text: string }[] = [];
  const mark = ({ start }: Span): string => {
    return `executed[${probes.push({ file, line: source.slice(0, start).split("\n").length }) - 1}]=1`;
  };
  const inList = (statements: readonly Span[]): void => {
    for (const each of statements) insertions.push({ at: each.start, text: `${mark(each)};` });
  };
  const alone = (body: (Span & { readonly type: string }) | null): void => {
    if (body === null || body.type === "BlockStatement") return;
    insertions.push({ at: body.start, text: `{${mark(body)};` }, { at: body.end, text: "}" });
  };
  new Visitor({
    BlockStatement: ({ body }) => inList(body),
    SwitchCase: ({ consequent }) => inList(consequent),
    IfStatement: ({ consequent, alternate }) => [consequent, alternate].forEach(alone),
    ForStatement: ({ body }) => alone(body),
    ForOfStatement: ({ body }) => alone(body),
    WhileStatement: ({ body }) => alone(body),
    ArrowFunctionExpression: ({ body }) => {
      if (body.type === "BlockStatement") return;
      insertions.push({ at: body.start, text: `(${mark(body)},` }, { at: body.end, text: ")" });
    },
  }).visit(parseSync(file, source).program);
  // At one place, what was inserted for an inner node ends first, and everything ends before the next begins.
  const lastFirst = insertions
    .map(({ at, text }, order) => ({ at, text, rank: text.length === 1 ? -order : order }))
    .toSorted((a, b) => b.at - a.at || b.rank - a.rank);
  return lastFirst.reduce((all, { at, text }) => all.slice(0, at) + text + all.slice(at), source);
}

const files = FOLDERS.flatMap((folder) =>
  [...new Bun.Glob(`${folder}/**/*.ts`).scanSync(ROOT)].toSorted(),
).filter((file) => !/supervisor\/|sdk\/testing\//.test(file));
const instrumented = new Map(files.map((file) => [file, instrument(file)]));
const executed = new Uint8Array(probes.length);
Object.assign(globalThis, { executed });

Bun.plugin({
  name: "probes",
  setup(build) {
    build.onLoad({ filter: new RegExp(`^${ROOT}/(${FOLDERS.join("|")})/.*\\.ts$`) }, ({ path }) => {
      return { contents: instrumented.get(relative(ROOT, path)) ?? readFileSync(path, "utf8"), loader: "ts" };
    });
  },
});

const { simulate } = await import("../../src/sim/simulation.ts");
for (let seed = 1; seed <= SEEDS; seed += 1) {
  const { violation } = simulate({ seed });
  if (violation === null) continue;
  process.stderr.write(`seed ${seed}: ${violation.property}: ${violation.message}\n`);
  process.exitCode = 1;
}

const linesOf = (some: readonly Probe[]): readonly Probe[] => [
  ...new Map(some.map((probe) => [`${probe.file}:${probe.line}`, probe])).values(),
];
const lines = linesOf(probes);
const missed = linesOf(probes.filter((_, at) => executed[at] === 0));
for (const [file, inFile] of Map.groupBy(missed, (each) => each.file)) {
  const numbers = inFile.map(({ line }) => line).toSorted((a, b) => a - b);
  process.stdout.write(`${file}: ${numbers.join(" ")}\n`);
}
const folders = new Set([
  ...FOLDERS,
  ...files.map(dirname).filter((folder) => folder.split("/").length === 3),
]);
for (const folder of [...[...folders].toSorted(), "src"]) {
  const [all = 0, not = 0] = [lines, missed].map(
    (some) => some.filter(({ file }) => file.startsWith(`${folder}/`)).length,
  );
  const share = ((100 * (all - not)) / all).toFixed(1);
  process.stdout.write(
    `${(folder === "src" ? "all" : folder).padEnd(20)} ${share} %  ${all - not} of ${all}\n`,
  );
}
