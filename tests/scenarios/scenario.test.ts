import { describe, expect, test } from "bun:test";
import { parseScenario } from "../../src/sim/scenario/scenario.ts";
import { runScenario } from "./run-scenario.ts";

const HEADER = "# A title.\n# Covers: E1; Raft §5.2\n\n";

/** Returns these lines with their output, without the header. */
function resultOf(...lines: readonly string[]): string {
  return runScenario(parseScenario(HEADER + lines.join("\n"))).slice(HEADER.length);
}

describe("scenarios", () => {
  test("Raft §5.2: the output of a command replaces the expected output", () => {
    const expected = ["cluster 1", "tick 0 15", "    0: leader, term 1 (vote 0), log 1, commit 1", ""];
    expect(resultOf("cluster 1", "tick 0 15", "    0: something else", "    and more", "")).toBe(
      expected.join("\n"),
    );
    expect(resultOf(...expected)).toBe(expected.join("\n"));
  });

  test("Raft §5.2: a line can hold several commands, and shows the changes of all of them", () => {
    expect(resultOf("cluster 1", "tick 0 15; crash 0; restart 0")).toBe(
      "cluster 1\ntick 0 15; crash 0; restart 0\n    0: follower, term 1 (vote 0), log 1",
    );
  });

  test("I2: an invalid line is an error that names it", () => {
    const wrong: readonly (readonly [string, string])[] = [
      ["fly 1", 'there is no command "fly"'],
      ["tick", "expected the ids"],
      ["tick 0 x", '"x" is not a number'],
      ["tick 7", "server 7"],
      ["deliver 0", '"0" is not a link'],
      ["deliver 0->1", "there is no such message in flight"],
      ["heal all", '"all" is not expected here'],
      ["persist 0", "server 0 has no pending writes"],
      ["log; cluster 3", 'there is no command "cluster"'],
    ];
    for (const [line, message] of wrong) {
      expect(() => resultOf("cluster 3", "status", line)).toThrow(`line 6, "${line}": ${message}`);
    }
    expect(() => resultOf("tick 0")).toThrow('the first command must be "cluster"');
    expect(() => resultOf("cluster 3 timeouts=9,15,15", "tick 0")).toThrow("10 to 20 ticks");
    expect(() => parseScenario("cluster 3\n")).toThrow("a scenario begins with");
  });

  test("Raft figure 3: a safety violation fails the scenario", () => {
    const forged = "send 1 append from=0 term=1 entries=1:x commit=1";
    expect(() => resultOf("cluster 3", forged)).toThrow("durable on 1 servers");
  });

  test("Raft §5.2: the header names the scenario and what it covers", () => {
    expect(parseScenario(HEADER)).toMatchObject({
      title: "A title",
      coveredRulesAndSections: "E1; Raft §5.2",
    });
  });
});
