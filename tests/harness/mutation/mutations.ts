/** Lists the small changes that a machine can make to a source file. oxc-parser parses TypeScript; knip uses it already. */
import { hash } from "node:crypto";
import { parseSync, visitorKeys, type Node, type Span } from "oxc-parser";

export interface Mutation extends Span {
  /** A hash of the change and of its lines, which stays the same when other lines change. */
  readonly id: string;
  readonly file: string;
  readonly line: number;
  readonly kind: "operator" | "negated" | "removed" | "swapped";
  /** The new text from `start` to `end`. */
  readonly text: string;
}

type Change = Pick<Mutation, "start" | "end" | "kind" | "text">;

const OPERATORS: Readonly<Record<string, string>> = {
  "<": "<=",
  "<=": "<",
  ">": ">=",
  ">=": ">",
  "===": "!==",
  "!==": "===",
  "&&": "||",
  "||": "&&",
  "+": "-",
  "-": "+",
};

export function mutationsOf(file: string, source: string): readonly Mutation[] {
  const lines = source.split("\n");
  const occurrences = new Map<string, number>();
  return Array.from(changesIn(parseSync(file, source).program, source), (change) => {
    const line = source.slice(0, change.start).split("\n").length;
    const key = [file, lines[line - 1]?.trim(), change.text].join("\n");
    occurrences.set(key, (occurrences.get(key) ?? 0) + 1);
    return { ...change, file, line, id: hash("sha256", `${key}${occurrences.get(key)}`).slice(-8) };
  });
}

function* changesIn(node: Node, source: string): Generator<Change> {
  const textOf = ({ start, end }: Span): string => source.slice(start, end);
  const { start, end } = node;
  if (isExempt(node, source)) return;
  if ((node.type === "BinaryExpression" || node.type === "LogicalExpression") && node.operator in OPERATORS) {
    const text = `(${textOf(node.left)} ${OPERATORS[node.operator]} ${textOf(node.right)})`;
    yield { start, end, kind: "operator", text };
  }
  if ((node.type === "IfStatement" || node.type === "ConditionalExpression") && !isEquality(node.test)) {
    yield { start: node.test.start, end: node.test.end, kind: "negated", text: `!(${textOf(node.test)})` };
  }
  if (node.type === "BlockStatement" || node.type === "SwitchCase") {
    const statements = node.type === "SwitchCase" ? node.consequent : node.body;
    for (const [at, first] of statements.entries()) {
      if (!/^(Expression|If|For|ForOf|While)Statement$/.test(first.type) || isExempt(first, source)) continue;
      yield { start: first.start, end: first.end, kind: "removed", text: ";" };
      const second = statements[at + 1];
      if (second === undefined || !isCall(first) || !isCall(second) || isExempt(second, source)) continue;
      const text = `${textOf(second)} ${textOf(first)}`;
      yield { start: first.start, end: second.end, kind: "swapped", text };
    }
  }
  const children = (visitorKeys[node.type] ?? []).flatMap((key) => Reflect.get(node, key) ?? []);
  for (const child of children) if (child !== null) yield* changesIn(child, source);
}

/** Correct code never fails an assertion, so no test can miss one. */
function isExempt({ start }: Span, source: string): boolean {
  return ["assert(", "unreachable("].some((call) => source.startsWith(call, start));
}

/** OPERATORS negates these already. */
function isEquality(node: Node): boolean {
  return node.type === "BinaryExpression" && node.operator.endsWith("==");
}

function isCall(node: Node): boolean {
  return node.type === "ExpressionStatement" && /^(Call|Await|Chain)Expression$/.test(node.expression.type);
}
