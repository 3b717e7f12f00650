import { expect, test } from "bun:test";
import { parseClusterSecret, passwordsToTry } from "../../src/auth/secret-text.ts";

test.each([" a b ", " a b \n", " a b \r\n", " a b \n\n"])("the ordinary file %j costs one login", (text) => {
  expect(passwordsToTry(Buffer.from(text))).toEqual([" a b "]);
});

test.each(["", "\r\n", "\uFEFF\n"])("the file %j has no password", (text) => {
  expect(passwordsToTry(Buffer.from(text))).toEqual([]);
});

test("a login also tries the first line as release 0.5 has read it", () => {
  expect(passwordsToTry(Buffer.from("\uFEFFa\rb\nc"))).toEqual(["a", "\uFEFFa\rb\nc", "a\rb"]);
});

test("a cluster secret keeps all its lines, as in release 0.5", () => {
  expect(parseClusterSecret(Buffer.from("\uFEFFone\ntwo\r\n"))).toBe("one\ntwo");
});
