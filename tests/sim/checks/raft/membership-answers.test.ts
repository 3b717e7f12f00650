import { expect, test } from "bun:test";
import type { ConfigurationChangeOutcome } from "../../../../src/engine/node/pending-proposals.ts";
import { initialConfiguration, type Configuration } from "../../../../src/engine/raft/configuration.ts";
import { CommittedLog } from "../../../../src/sim/checks/raft/committed-log.ts";
import { ConfigurationTracker } from "../../../../src/sim/checks/raft/configurations.ts";
import { MembershipResponseChecker } from "../../../../src/sim/checks/raft/membership-answers.ts";

const ALONE = initialConfiguration([0]);
const BOTH = initialConfiguration([0, 1]);
const DONE = { kind: "done" } as const;

interface Log {
  /** Whether the leader appends an entry for the change. */
  readonly appends: boolean;
  /** The members that a committed entry names at the index of that entry; null: nothing is committed there. */
  readonly committed: Configuration | null;
}

/** Asks a leader of servers 0 and 1 to remove server 1, and checks this answer. */
function answering(
  outcome: ConfigurationChangeOutcome,
  { appends, committed }: Log,
): Promise<ConfigurationChangeOutcome | null> {
  const log = new CommittedLog();
  const configurations = new ConfigurationTracker(BOTH);
  if (committed !== null) {
    const payload = { kind: "configuration", configuration: committed } as const;
    log.add({ index: 1, term: 1, payload }, 1);
    configurations.onCommitted({ index: 1, term: 1, payload });
  }
  let lastLogIndex = 0;
  const node = {
    status: () => ({ currentTerm: 1, commitIndex: 0, lastLogIndex }),
    changeConfiguration: async () => {
      if (appends) lastLogIndex = 1;
      return outcome;
    },
  };
  const server = { id: 0, node, addPendingClientCall: () => () => {} };
  return new MembershipResponseChecker(log, configurations).requestChange(server, { kind: "remove", id: 1 });
}

test("M3: a change that is reported as done must be committed", async () => {
  expect(await answering(DONE, { appends: true, committed: ALONE })).toEqual(DONE);
  await expect(answering(DONE, { appends: true, committed: null })).rejects.toThrow("is not committed");
  await expect(answering(DONE, { appends: false, committed: ALONE })).rejects.toThrow("is not committed");
  await expect(answering(DONE, { appends: true, committed: BOTH })).rejects.toThrow(
    "but the members are [0 1]",
  );
});

test("M2: a change that is reported as refused must not be in the log, and the reason must be true", async () => {
  const refused = { kind: "refused", why: "inProgress" } as const;
  expect(await answering(refused, { appends: false, committed: null })).toEqual(refused);
  await expect(answering(refused, { appends: true, committed: null })).rejects.toThrow("makes the change");
  const unknown = { kind: "refused", why: "unknownMember" } as const;
  await expect(answering(unknown, { appends: false, committed: null })).rejects.toThrow(
    "but the committed members are [0 1]",
  );
});
