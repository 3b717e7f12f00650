import { describe, expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import {
  formatConsoleLogLine,
  formatJsonLogLine,
  type LogFields,
} from "../../../src/base/observability/log-line.ts";

function event(fields: LogFields, message = "it happened") {
  return {
    timeMs: Date.UTC(2025, 0, 31, 12),
    level: "warn",
    logger: "server.storage",
    message,
    fields,
  } as const;
}

/** Returns the fields of the JSON line. */
function fieldsOf(fields: LogFields): Record<string, unknown> {
  const line = formatJsonLogLine(event(fields));
  expect(line.indexOf("\n")).toBe(line.length - 1);
  return JSON.parse(line).fields;
}

describe("a JSON line", () => {
  test("has time, level, logger, message and fields", () => {
    expect(formatJsonLogLine(event({ file: "log-1.bin", bytes: 17 }))).toBe(
      '{"time":"2025-01-31T12:00:00.000Z","level":"warn","logger":"server.storage","message":"it happened",' +
        '"fields":{"file":"log-1.bin","bytes":17}}\n',
    );
  });

  test("leaves out empty fields", () => {
    expect(JSON.parse(formatJsonLogLine(event({})))).not.toHaveProperty("fields");
  });

  test("I1: stays one valid line with line breaks, quotes and lone surrogates", () => {
    const text = 'a\nb\r"\ud800\0';
    expect(fieldsOf({ text })).toEqual({ text });
  });

  test("shows an error with its code, message and stack", () => {
    const error = new RaftKvError("io", "raft_state: no such directory");
    expect(fieldsOf({ error })).toEqual({
      error: { code: "io", message: error.message, stack: error.stack },
    });
  });

  test("shows no code for an error that has none", () => {
    expect(fieldsOf({ error: new Error("x") })["error"]).not.toHaveProperty("code");
  });

  test("shows the cause of an error, and errors inside other values", () => {
    const error = new RaftKvError("io", "outer", { cause: new Error("inner") });
    expect(fieldsOf({ list: [error] })).toMatchObject({
      list: [{ message: "outer", cause: { message: "inner" } }],
    });
  });

  test("is written even if JSON cannot represent a field", () => {
    expect(fieldsOf({ big: 2n ** 64n })).toEqual({ big: "18446744073709551616" });
    const circle: Record<string, unknown> = {};
    circle["self"] = circle;
    expect(fieldsOf(circle)).toHaveProperty("unprintable");
  });

  test("shows an error that causes itself five times", () => {
    const error = new Error("x");
    error.cause = error;
    expect(formatJsonLogLine(event({ error })).split('"message":"x"').length).toBe(6);
  });
});

describe("a line at a terminal", () => {
  test("is short", () => {
    expect(
      formatConsoleLogLine(event({ file: "log-1.bin", bytes: 17, why: "torn write", list: [1, 2] })),
    ).toBe(
      '12:00:00.000 WARN  server.storage  it happened  file=log-1.bin bytes=17 why="torn write" list=[1,2]\n',
    );
    expect(formatConsoleLogLine(event({}))).toBe("12:00:00.000 WARN  server.storage  it happened\n");
  });

  test("shows an error as its message and code", () => {
    expect(formatConsoleLogLine(event({ error: new RaftKvError("io", "disk full") }))).toEndWith(
      "  error=disk full (io)\n",
    );
  });

  test("I1: contains no line breaks and no control characters", () => {
    const line = formatConsoleLogLine(
      event({ a: "x\ny", error: new Error("p\n\u001b[2Jq") }, "one\ntwo\u001b[31m"),
    );
    expect(line).toEndWith('one\\ntwo\\u001b[31m  a="x\\ny" error=p\\n\\u001b[2Jq\n');
    const circle: Record<string, unknown> = {};
    circle["self"] = circle;
    expect(formatConsoleLogLine(event({ circle, gone: undefined }))).toContain("circle=unprintable: ");
  });
});
