import { expect, test } from "bun:test";
import type { LinearizableReads } from "../../../src/engine/node/linearizable-reads.ts";
import { Resumption } from "../../../src/engine/node/resumption.ts";
import type { Recovered } from "../../../src/engine/storage/store.ts";
import { members } from "../raft/raft-values.ts";
import { FakeContext } from "./fake-context.ts";

const ONLY_VOTER = {
  id: 0,
  abstains: false,
  configuration: members([0], [1]),
  configurationIndex: 0,
  commitIndex: 0,
  lastLogIndex: 1,
};

test.each<[string, object, boolean]>([
  ["the only voter", {}, true],
  ["the first of three voters", { configuration: members([0, 1, 2]) }, false],
  ["a non-voter", { id: 1 }, false],
  ["a voter that abstains", { abstains: true }, false],
  ["the only voter of an uncommitted configuration", { configurationIndex: 1 }, false],
])("after a crash, whether %s resumes with its own log alone", (_, status, resumes) => {
  const raft = { status: () => ({ ...ONLY_VOTER, ...status }) };
  const { context, machine } = Object.assign(new FakeContext(), { raft });
  const reads = { lowestReadIndex: Infinity };
  const recovered = { committed: { index: 0, coversServed: false } } as Recovered;
  const resumption = new Resumption(context, reads as LinearizableReads, recovered);
  expect(resumption.hasResumed).toBe(false);
  machine.skip(1);
  expect(resumption.hasResumed).toBe(resumes);
  reads.lowestReadIndex = 1;
  expect(resumption.hasResumed).toBe(true);
});
