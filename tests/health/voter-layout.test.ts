import { expect, test } from "bun:test";
import { NO_CONNECTION_FLAGS } from "../../src/health/command-text.ts";
import { voterLayoutNotes, voterLayoutProblems } from "../../src/health/voter-layout.ts";
import { members } from "./fake-members.ts";

// A host with a question mark has a learner.
test.each<[hosts: string, problems: readonly string[], notes: readonly string[]]>([
  ["a", [], ["one voter, and survives no failure"]],
  ["a b? c?", [], ["one voter, and survives no failure"]],
  ["a b", ["two voters, and survives no failure"], []],
  ["a b c?", ['"raftkv member promote 2"'], []],
  ["a b c", [], []],
  ["a b c c?", [], []],
  ["a b c d", [], ["4 voters, and survives only 1 failure, as 3 voters do"]],
  ["a b c d e f", [], ["6 voters, and survives only 2 failures, as 5 voters do"]],
  ["a a b", [], ["The host a has 2 of the 3 voters"]],
  ["a a b b c", [], []],
  ["a a a b c", [], ["The host a has 3 of the 5 voters"]],
  ["127.0.0.1 127.0.0.1 127.0.0.1", [], []],
])("members at %s have the problems %j and the notes %j", (line, problems, notes) => {
  const hosts = line.split(" ");
  const all = Array.from(members(...hosts.map(() => ({}))), (member, id) => ({
    ...member,
    address: `${hosts[id]?.replace("?", "")}:${9001 + id}`,
    voter: hosts[id]?.endsWith("?") === false,
  }));
  const texts = voterLayoutProblems(all, NO_CONNECTION_FLAGS).map(({ text }) => text);
  expect(texts).toEqual(problems.map((part) => expect.stringContaining(part)));
  expect(voterLayoutNotes(all, NO_CONNECTION_FLAGS)).toEqual(
    notes.map((part) => expect.stringContaining(part)),
  );
});
