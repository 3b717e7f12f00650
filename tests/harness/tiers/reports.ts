/** Reads the JUnit reports of Bun and pytest. */
import { existsSync, readFileSync } from "node:fs";
import { needIn, withoutNeed } from "./labels.ts";

export type TestResult = { readonly name: string } & (
  | { readonly outcome: "passed" | "failed"; readonly message?: string }
  | { readonly outcome: "skipped"; readonly reason: string }
);

const MESSAGE_START_LENGTH = 250;
const MESSAGE_END_LENGTH = 900;

/** Matches a test case with its children. Attribute values may contain ">". */
const TEST_CASE = /<testcase((?:\s+[\w:.-]+="[^"]*")*)\s*(?:\/>|>([\s\S]*?)<\/testcase>)/g;
/** Captured output may look like an element. */
const OUTPUT = /<(system-out|system-err)\b[\s\S]*?<\/\1>/g;

/**
 * Returns the results in the report of a runner that has exited with `status`. A runner that failed without a failed test, or reported
 * no test, adds one failure: it has crashed, or could not load a file.
 */
export function readReport(path: string, status: number): readonly TestResult[] {
  const xml = existsSync(path) ? readFileSync(path, "utf8") : "";
  const results = Array.from(xml.matchAll(TEST_CASE), ([, attributes = "", children = ""]) =>
    resultOf(attributes, children.replaceAll(OUTPUT, "")),
  );
  const isExplained = status === 0 || results.some(({ outcome }) => outcome === "failed");
  if (isExplained && results.length > 0) return results;
  return [...results, { name: `the runner of ${path}`, outcome: "failed" }];
}

function resultOf(attributes: string, children: string): TestResult {
  const name = ["file", "classname", "name"].flatMap((key) => attribute(attributes, key) || []).join(": ");
  if (/<(failure|error)\b/.test(children)) return { name, outcome: "failed", message: failureIn(children) };
  if (!/<skipped\b/.test(children)) return { name, outcome: "passed" };
  return {
    name: withoutNeed(name),
    outcome: "skipped",
    reason: needIn(name) ?? attribute(children, "message") ?? "no reason is given",
  };
}

/** Returns the failure's message in one line. A long one keeps its end, because it often quotes a log. */
function failureIn(children: string): string {
  const line = (attribute(children, "message") ?? "")
    .replaceAll(/(&#10;|\s)+/g, " ")
    .replaceAll("&quot;", '"');
  if (line.length <= MESSAGE_START_LENGTH + MESSAGE_END_LENGTH) return line;
  return `${line.slice(0, MESSAGE_START_LENGTH)} … ${line.slice(-MESSAGE_END_LENGTH)}`;
}

function attribute(text: string, key: string): string | null {
  return new RegExp(`\\s${key}="([^"]*)"`).exec(text)?.[1] ?? null;
}
