/** Prints the first table of `make cost`. */
import { COUNTS, simulatedCosts } from "./simulated.ts";

const head = ["simulated load", ...COUNTS];
const rows = Object.entries(await simulatedCosts()).map(([load, counts]) =>
  [load].concat(counts.map(String)),
);
for (const row of [head, head.map((title) => "-".repeat(title.length)), ...rows])
  process.stdout.write(`| ${head.map((title, at) => row[at]?.padEnd(title.length)).join(" | ")} |\n`);
