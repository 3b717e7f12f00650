import { expect, test } from "bun:test";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { readSource } from "../../../src/backup/apply/source.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";

type Values = Readonly<Record<string, string>>;

/** Resolves to the values by their names under "/p/", as byte strings, or to the error's message. */
async function read(directory: string, name: string): Promise<Values | string> {
  try {
    const { keys } = await readSource(join(directory, name), "/p/", null);
    return Object.fromEntries(Array.from(keys.values(), ({ key, value }) => [key.slice(3), value]));
  } catch (error) {
    return (error as Error).message.replace(`${directory}/`, "");
  }
}

async function readFile(name: string, content: string | Buffer): Promise<Values | string> {
  await using directory = await temporaryDirectory();
  writeFileSync(join(directory.path, name), content);
  return await read(directory.path, name);
}

const FILES: readonly (readonly [name: string, text: string, values: Values])[] = [
  [
    "a.yaml",
    "a: no\nb: 010\nc: 1.10\nd: 12345678901234567890123\ne: 0x1F\nf: 2027-01-09\ng: 1e3\n010: .inf\nno: True\n",
    {
      a: "no",
      b: "010",
      c: "1.10",
      d: "12345678901234567890123",
      e: "0x1F",
      f: "2027-01-09",
      g: "1e3",
      "010": ".inf",
      no: "True",
    },
  ],
  [
    "a.yml",
    '---\ndb:\n  host: h # note\n  é: ""\n  none: {}\ntext: |\n  a\n  b\nword: "null"\nbytes: !!binary /wA=\n---\n',
    { "db/host": "h", "db/\xc3\xa9": "", text: "a\nb\n", word: "null", bytes: "\xff\0" },
  ],
  [
    "a.yaml",
    "base: &b\n  x: &one 1\n  y: 2\nprod:\n  y: 3\n  <<: [*b, {x: 8, z: 9}]\ncopy: *one\n",
    { "base/x": "1", "base/y": "2", "prod/x": "1", "prod/y": "3", "prod/z": "9", copy: "1" },
  ],
  ["a.yaml", "# nothing yet\n", {}],
  [
    "a.json",
    '{\n\t"a": {"b": 1.10, "c": 12345678901234567890123, "d": -0, "e": 1E400},\n\t"t":true,"s":"\\ud83d\\ude00\\/\\n #x","<<":"1"\n}\n',
    {
      "a/b": "1.10",
      "a/c": "12345678901234567890123",
      "a/d": "-0",
      "a/e": "1E400",
      t: "true",
      s: "\xf0\x9f\x98\x80/\n #x",
      "<<": "1",
    },
  ],
  ["a.json", '{"key": "k", "cert": "c"}', { key: "k", cert: "c" }],
  ["a.json", '{"key": "k", "version": "2"}', { key: "k", version: "2" }],
  ["a.json", '{"header": {"title": "t"}, "count": 2}', { "header/title": "t", count: "2" }],
  [
    ".env",
    "# note\n\nexport A=1\n B = two words # note\nC=a#b\nD=#fff\nE=\nF= # note\nG=$HOME ${X}\nH=a=b\nI=C:\\new\nexport=1\n",
    {
      A: "1",
      B: "two words",
      C: "a#b",
      D: "#fff",
      E: "",
      F: "",
      G: "$HOME ${X}",
      H: "a=b",
      I: "C:\\new",
      export: "1",
    },
  ],
  [
    "prod.env",
    `A='$x \\n # "' # note\nB="a\\nb \\"c\\" \\$d \\\\n \\q"\nC="two\nlines"\nD=""\nE=it's`,
    { A: '$x \\n # "', B: 'a\nb "c" $d \\n \\q', C: "two\nlines", D: "", E: "it's" },
  ],
  [
    "a.json",
    '  {"count": 1,\n  "kvs": [{"key":"L3AvYQ==","mod_revision":2,"value":"MQ=="}], "header": {}}',
    { a: "1" },
  ],
  [".env.local", "A=1\n", { A: "1" }],
  ["dump", '{"key":"/p/a","value":"0"}\n{"key":"/p/a","value":{"base64":"/w=="}}\n', { a: "\xff" }],
  ["a.json", '{\n  "key": "/p/a",\n  "value": "1"\n}\n', { a: "1" }],
  ["a.json", '[{"key":"/p/a","flags":0,"value":"MQ=="}]', { a: "1" }],
  [
    "a.json",
    '{"header":{"cluster_id":1},"kvs":[{"key":"L3AvYQ==","mod_revision":2,"value":"MQ=="}]}',
    { a: "1" },
  ],
];

test.each(FILES)("%s keeps its values as text, however it is saved: %j", async (name, text, values) => {
  const windows = `\uFEFF${text.replaceAll("\n", "\r\n")}`;
  for (const content of [text, windows, Buffer.from(windows, "utf16le"), text.replaceAll("\n", "\r")])
    expect(await readFile(name, content)).toEqual(values);
});

test("a long quoted value of a .env file is read", async () => {
  const value = "line\n".repeat(200_000);
  expect(await readFile(".env", `A=${JSON.stringify(value)}`)).toEqual({ A: value });
});

test.each<readonly [string, string | Buffer, string]>([
  ["a.yaml", "a: 1\nb:\n", 'a.yaml:2: "b" has no value: write "", or leave'],
  ["a.yaml", "a: ~\n", '"a" has no value: write "" or "~"'],
  ["a.json", '{"a": {"b": null}}', '"a/b" has no value'],
  ["a.yaml", "a:\n  - 1\n", 'a.yaml:1: "a" is a list'],
  ["a.json", '{"a": [1]}', '"a" is a list'],
  ["a.yaml", "a: {x: 1}\na: {y: 2}\n", 'a.yaml:2: "a" is also in line 1'],
  ["a.json", '{"a": 1,\n"a": 2}', 'a.json:2: "a" is also in line 1'],
  ["a.yaml", "a/b: 1\na:\n  b: 2\n", "a.yaml:3: a/b is also in line 1"],
  ["a.yaml", "a: 1\n---\nb: 2\n", "a.yaml:3: a second document"],
  ["a.yaml", "a: !secret x\n", "the tag !secret is unknown"],
  ["a.yaml", "a: *b\n", "the anchor &b is not defined"],
  ["a.yaml", "a: &x\n  b: *x\n", "*x is inside its own anchor"],
  ["a.yaml", "a: {{ x }}\n", "a name must be text"],
  ["a.yaml", "/p/a: 1\n", "/p/a would become /p//p/a"],
  ["a.yaml", "just text\n", "it is not a map"],
  ["a.yaml", "a: 1\n  b: 2\n", "it is not YAML"],
  ["a.yaml", Buffer.from("a: é\n", "latin1"), "it is not text in UTF-8"],
  ["a.yaml", Buffer.from("a: 1\n", "utf16le"), "it is not text in UTF-8"],
  ["a.json", '{"a": 1 2}', "it is not JSON"],
  ["a.json", '{"a": "1"', "it is not JSON"],
  ["a.json", '// note\n{"a": "1"}', "a.json:1: it is not JSON: Unrecognized token '/'"],
  ["a.json", "", "it is not JSON"],
  [".env", "[app]\nA=1\n", ".env:1: it is not of the form NAME=value"],
  [".env", "A=1\nB 2\n", ".env:2: it is not of the form NAME=value"],
  [".env", "A='1\n2'\nA=2\n", ".env:3: A is also in line 1"],
  [".env", 'A="1\nB=2\n', ".env:1: the value of A has no closing quote"],
  [".env", 'A="1\nB="2"\n', "the value of A goes on after its closing quote"],
  ["a.jsonl", '{"key":"/q/a","value":"1"}\n', "a.jsonl:1: /q/a is not under /p/"],
  ["a.json", '{"header":{"revision":2},"kvs":[{"key":"L3AvYQ==","mod_revision":2}]}', "no key has a value"],
  ["a.toml", 'a = "1"\n', "give --format"],
])("%s is refused with the cause: %j", async (name, content, problem) => {
  expect(await readFile(name, content)).toContain(problem);
});

/** Reads the directory "d". Paths and contents are byte strings. */
async function readTree(files: Values, links: Values = {}): Promise<Values | string> {
  await using directory = await temporaryDirectory();
  const create = (name: string): Buffer => {
    mkdirSync(dirname(join(directory.path, name)), { recursive: true });
    return Buffer.from(join(directory.path, name), "latin1");
  };
  for (const [name, value] of Object.entries(files))
    writeFileSync(create(name), Buffer.from(value, "latin1"));
  for (const [name, target] of Object.entries(links)) symlinkSync(target, create(name));
  return await read(directory.path, "d");
}

test("a directory gives the exact bytes of each visible file, and of its name", async () => {
  const values = {
    empty: "",
    "a/b.json": "\xef\xbb\xbf{}\r\n",
    "n\xff": "\0\xfe",
    large: "xyz".repeat(200_000),
  };
  const files = Object.fromEntries(Object.entries(values).map(([name, value]) => [`d/${name}`, value]));
  expect(await readTree({ ...files, "d/.git/config": "x", "d/a/.keep": "" })).toEqual(values);
});

test("links are followed within a directory, and in a mounted ConfigMap", async () => {
  const links = { d: "real", "real/b": "a", "real/c": "a/x" };
  expect(await readTree({ "real/a/x": "1" }, links)).toEqual({ "a/x": "1", "b/x": "1", c: "1" });
  const mount = { "d/..data": "..2027", "d/a": "..data/a", "d/b": "..data/b" };
  expect(await readTree({ "d/..2027/a": "1", "d/..2027/b/c": "2" }, mount)).toEqual({ a: "1", "b/c": "2" });
});

test("in an edited copy of a ConfigMap, the visible files count", async () => {
  expect(await readTree({ "d/..data/a": "old", "d/a": "new", "d/b": "2" })).toEqual({ a: "new", b: "2" });
});

test.each([
  ["d/l", "../dd/secret", "is hidden or outside"],
  ["d/l", ".git/config", "is hidden or outside"],
  ["d/l", "missing", "l is a link to a file that does not exist"],
  ["d/l", ".", "l/ is a link to a directory that contains it"],
])("the link %s to %s is refused", async (link, target, problem) => {
  expect(await readTree({ "dd/secret": "x", "d/.git/config": "x" }, { [link]: target })).toContain(problem);
});
