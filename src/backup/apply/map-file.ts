/** Reads a map in YAML or JSON. Nested maps become paths, and every value stays the text that the file has. */
import type * as Yaml from "yaml";
import type { ByteString } from "../../base/byte-string.ts";
import { describeError, RaftKvError } from "../../base/errors.ts";
import { bytesFromBase64 } from "../../base/json-bytes.ts";
import { encodeWtf8 } from "../../base/text.ts";
import { LineError } from "../records.ts";

/** One key of a file, without the prefix. */
export interface NamedValue {
  readonly name: ByteString;
  readonly value: ByteString;
  readonly lineNumber: number;
}

interface Member {
  readonly lineNumber: number;
  readonly node: unknown;
}

/** Bounds the work for a small file whose aliases multiply each other. */
const MAX_EXPANDED_MEMBERS = 2_000_000;
const NULL_PATTERN = /^(?:|~|null|Null|NULL)$/;
const TEXT_TAG_PATTERN = /^(?:!|tag:yaml\.org,2002:(?:str|int|float|bool|timestamp|map))$/;
const BINARY_TAG = "tag:yaml.org,2002:binary";

/** Returns the values of a file whose lines end with "\n". Throws LineError, or another RaftKvError. */
export function readMapFile(text: string, syntax: "json" | "yaml"): readonly NamedValue[] {
  // Load the parser lazily, so that other commands start faster.
  const yaml = require("yaml") as typeof Yaml;
  const lineCounter = new yaml.LineCounter();
  const lineOf = (node: unknown): number =>
    lineCounter.linePos((node as Yaml.Node | null)?.range?.[0] ?? 0).line;
  const fail = (node: unknown, problem: string): never => {
    throw new LineError({ number: lineOf(node) }, problem);
  };
  // JSON.parse would round numbers and hide duplicate keys. The failsafe schema has no types but text.
  const options = { schema: "failsafe", uniqueKeys: false, prettyErrors: false, lineCounter } as const;
  const documents = yaml.parseAllDocuments(text, options);
  const [error] = documents.flatMap(({ errors }) => errors);
  const syntaxProblem = (syntax === "json" ? jsonSyntaxProblem(text) : null) ?? error?.message;
  if (syntaxProblem !== undefined) {
    const message = `it is not ${syntax.toUpperCase()}: ${syntaxProblem}`;
    if (error === undefined) throw new RaftKvError("invalidArgument", message);
    throw new LineError({ number: lineCounter.linePos(error.pos[0]).line }, message);
  }
  const [document, second] = documents.filter(
    ({ contents }) => !yaml.isScalar(contents) || contents.source !== "",
  );
  if (second !== undefined) fail(second.contents, "a second document begins here: put all keys into one");
  if (document === undefined) return [];

  const anchors = new Map<string, unknown>();
  const aliasTargets = new Map<unknown, unknown>();
  yaml.visit(document, {
    Node(_, node, ancestors) {
      if (yaml.isAlias(node)) {
        const target =
          anchors.get(node.source) ?? fail(node, `the anchor &${node.source} is not defined before here`);
        if (ancestors.includes(target as Yaml.Node)) fail(node, `*${node.source} is inside its own anchor`);
        aliasTargets.set(node, target);
      } else if (node.anchor !== undefined) anchors.set(node.anchor, node);
      if (node.tag !== undefined && node.tag !== BINARY_TAG && !TEXT_TAG_PATTERN.test(node.tag))
        fail(node, `the tag ${node.tag} is unknown: if it is part of the value, put the value in quotes`);
    },
  });
  const resolve = (node: unknown): unknown => aliasTargets.get(node) ?? node;

  let expanded = 0;
  const membersOf = (map: Yaml.YAMLMap): ReadonlyMap<string, Member> => {
    const members = new Map<string, Member>();
    const merged: unknown[] = [];
    for (const pair of map.items) {
      if ((expanded += 1) > MAX_EXPANDED_MEMBERS) fail(map, `it has more than ${MAX_EXPANDED_MEMBERS} keys`);
      const [key, node] = [resolve(pair.key), resolve(pair.value)];
      if (!yaml.isScalar(key) || key.source === "")
        return fail(key ?? map, "a name must be text, and not empty");
      const name = String(key.source);
      const earlier = members.get(name);
      if (earlier !== undefined)
        fail(pair.key, `${JSON.stringify(name)} is also in line ${earlier.lineNumber}`);
      if (name === "<<" && key.type === "PLAIN")
        merged.push(...(yaml.isSeq(node) ? node.items.map(resolve) : [node]));
      else members.set(name, { lineNumber: lineOf(pair.key), node });
    }
    for (const other of merged) {
      if (!yaml.isMap(other)) return fail(map, "<< needs a map, or a list of maps");
      for (const [name, member] of membersOf(other)) members.getOrInsert(name, member);
    }
    return members;
  };

  const values: NamedValue[] = [];
  const collect = (map: Yaml.YAMLMap, path: string): void => {
    for (const [name, { lineNumber, node }] of membersOf(map)) {
      const refuse = (problem: string): never => {
        throw new LineError({ number: lineNumber }, `${JSON.stringify(path + name)} ${problem}`);
      };
      if (yaml.isMap(node)) collect(node, `${path}${name}/`);
      else if (yaml.isSeq(node)) refuse("is a list, but a value is text: write it as a string, or as a map");
      else {
        const value = valueOf(yaml.isScalar(node) ? node : null, refuse);
        values.push({ name: encodeWtf8(path + name).toString("latin1"), value, lineNumber });
      }
    }
  };
  if (yaml.isMap(document.contents)) collect(document.contents, "");
  else
    fail(
      document.contents,
      `it is not a map, such as ${syntax === "json" ? '{"name": "value"}' : "name: value"}`,
    );
  return values;
}

/** YAML's parser also accepts what is a mistake in JSON, such as a missing comma between two numbers. */
function jsonSyntaxProblem(text: string): string | null {
  try {
    JSON.parse(text);
    return null;
  } catch (error) {
    return describeError(error).replace(/^.*JSON Parse error: /, "");
  }
}

function valueOf(scalar: Yaml.Scalar | null, refuse: (problem: string) => never): ByteString {
  const text = scalar?.source ?? "";
  if (scalar?.tag === BINARY_TAG)
    return bytesFromBase64(text.replaceAll(/\s/g, "")) ?? refuse("is not base64");
  // To other tools, null means an empty value, the word, or a deletion.
  if (scalar === null || (scalar.type === "PLAIN" && scalar.tag === undefined && NULL_PATTERN.test(text)))
    refuse(`has no value: write ""${text === "" ? "" : ` or "${text}"`}, or leave the key out`);
  return encodeWtf8(text).toString("latin1");
}
