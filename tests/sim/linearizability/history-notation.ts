/**
 * A notation for histories: operations in any order.
 *
 *   a: put 1 [0,5]            client a puts "1", invoked at 0, completed at 5
 *   a: put 1 [0,?]            the client does not learn whether it takes effect
 *   a: put 1 [0,!]            the put certainly fails
 *   b: get 1 [2,3]            b reads "1"
 *   b: get - [2,3]            the key is missing
 *   b: get [2,?]              b gets no answer
 *   c: swap 1 2 [0,5]         the value changes from "1" to "2"; also with ? and !
 *   c: swap 1 2 saw 3 [0,5]   the value is "3" and does not change
 *   a: put y=1 [0,5]          the key is y; the default is x
 *
 * "" is the empty string.
 */
import { assert, requireDefined } from "../../../src/base/assert.ts";
import {
  OperationHistory,
  type HistoryOperation,
  type Value,
} from "../../../src/sim/linearizability/history.ts";

const OPERATION = /(\w+): (put|get|swap) (?:(\w+)=)?([^[]*)\[(\d+),(\d+|\?|!)\]/g;

export function parseHistory(text: string): readonly HistoryOperation[] {
  const rest = text.replaceAll(OPERATION, "").trim();
  assert(rest === "", `not an operation: ${rest}`);
  const history = new OperationHistory();
  for (const [, client = "", kind, key = "x", words = "", from, to = ""] of text.matchAll(OPERATION)) {
    const values = words.split(" ").filter((word) => word !== "" && word !== "saw");
    const invocation = { client, key, invokedAt: Number(from) };
    if (kind === "put") addPut(history, invocation, values, to);
    else if (kind === "get") addGet(history, invocation, values, to);
    else addSwap(history, invocation, values, to);
  }
  return history.operations;
}

type Invocation = Parameters<OperationHistory["beginGet"]>[0];

function addPut(
  history: OperationHistory,
  invocation: Invocation,
  values: readonly string[],
  to: string,
): void {
  const settle = history.beginPut(invocation, textOf(values[0]));
  if (to === "!") settle({ kind: "failed" });
  else if (to !== "?") settle({ kind: "ok", completedAt: Number(to) });
}

function addGet(
  history: OperationHistory,
  invocation: Invocation,
  values: readonly string[],
  to: string,
): void {
  const settle = history.beginGet(invocation);
  if (to !== "?") settle({ kind: "ok", completedAt: Number(to), value: valueOf(values[0]) });
}

function addSwap(
  history: OperationHistory,
  invocation: Invocation,
  [expected, value, seen]: readonly string[],
  to: string,
): void {
  const settle = history.beginCompareAndSwap(invocation, valueOf(expected), textOf(value));
  const completedAt = Number(to);
  if (to === "!") settle({ kind: "failed" });
  else if (to !== "?" && seen === undefined) settle({ kind: "swapped", completedAt });
  else if (to !== "?") settle({ kind: "notSwapped", completedAt, value: valueOf(seen) });
}

function valueOf(word: string | undefined): Value {
  return word === "-" ? null : textOf(word);
}

function textOf(word: string | undefined): string {
  return requireDefined(word, "a value") === `""` ? "" : requireDefined(word, "a value");
}
