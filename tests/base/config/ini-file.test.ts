import { expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { parseIniText } from "../../../src/base/config/ini-file.ts";

function valueOf(raw: string): string | undefined {
  return parseIniText(`key = ${raw}`, "config.ini")[0]?.value;
}

/** The message of the error that the text causes. */
function refusal(text: string): string {
  try {
    parseIniText(text, "config.ini");
  } catch (error) {
    if (error instanceof RaftKvError && error.code === "invalidArgument") return error.message;
    throw error;
  }
  throw new Error("it was accepted");
}

test("sections, settings, comments and empty lines are told apart, with any kind of line end", () => {
  const text =
    "\uFEFF; a\r\n# b\n\n  [ One ] ; c\nkey=value\r  other =  x = y  \n[Two]\nkey =\n[One]\nthird = 3";
  expect(parseIniText(text, "config.ini")).toEqual([
    { section: "One", key: "key", value: "value" },
    { section: "One", key: "other", value: "x = y" },
    { section: "Two", key: "key", value: "" },
    { section: "One", key: "third", value: "3" },
  ]);
});

test("a comment after a value needs a space before it", () => {
  expect(valueOf("a b ; c")).toBe("a b");
  expect(valueOf("a # b")).toBe("a");
  expect(valueOf("a;b#c")).toBe("a;b#c");
  expect(valueOf("; nothing")).toBe("");
});

test("a section cannot hold a key twice, even if the section itself appears twice", () => {
  const expected = 'config.ini: [A] x = "2": expected every key once';
  expect(refusal("[A]\nx = 1\nx = 2")).toBe(expected);
  expect(refusal("[A]\nx = 1\n[B]\nx = 2\n[A]\nx = 2")).toBe(expected);
});

test("a line of an unknown form is refused and shown", () => {
  const expected = ': expected "key = value" or "[Section]"';
  expect(refusal("[A]\nx")).toBe(`config.ini: [A] "x"${expected}`);
  expect(refusal("= 1")).toBe(`config.ini: "= 1"${expected}`);
  expect(refusal("[Broken")).toBe(`config.ini: "[Broken"${expected}`);
  expect(refusal("[A] x")).toBe(`config.ini: [A] "x"${expected}`);
});

test("an error is one line of limited length, whatever the file holds", () => {
  const message = refusal(`[A\u0007]\nx\u001b = 1\nx\u001b = ${"\u2028y".repeat(1000)}`);
  expect(message).not.toMatch(/[\p{Cc}\u2028\u2029]/u);
  expect(message.length).toBeLessThan(200);
});
