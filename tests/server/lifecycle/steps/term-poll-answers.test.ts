import { expect, test } from "bun:test";
import { type HardState, INITIAL_HARD_STATE } from "../../../../src/engine/raft/hard-state.ts";
import { LOG_ORIGIN, type LogPosition } from "../../../../src/engine/raft/snapshot-position.ts";
import type { ServerIdentity } from "../../../../src/engine/storage/identity.ts";
import { LAST_LOG_POSITION_PSEUDO_FILE } from "../../../../src/engine/storage/rebuild/file-source.ts";
import { encodeStateFile } from "../../../../src/engine/storage/state-file.ts";
import { encodeTextRecord } from "../../../../src/engine/storage/text-record.ts";
import type { ServerStatus } from "../../../../src/net/wire/wire.ts";
import { type TermPollResult, pollTerms } from "../../../../src/server/lifecycle/steps/term-poll.ts";
import { IDENTITY, refuseAsStarting } from "../scripted-member.ts";
import { ScriptedPeers, voters } from "./scripted-peers.ts";

/** How a voter differs from a follower whose log ends at END. */
interface Voter {
  readonly status?: Partial<ServerStatus> | "waits" | "down";
  readonly identity?: Partial<ServerIdentity>;
  readonly hardState?: Partial<HardState>;
  readonly copyEnd?: LogPosition;
}

const END = { index: 10, term: 2 };
const LATER = { index: 5, term: 4 };
const DOWN: Voter = { status: "down" };
const USUAL: TermPollResult = {
  unreachableVoters: [],
  hasLeader: false,
  highestTerm: 3,
  highestLogPosition: END,
  highestReportedPosition: END,
  isMajorityUp: true,
};
const RAISED = { highestTerm: 4, highestLogPosition: LATER, highestReportedPosition: LATER };
const ONE_ABSENT = { unreachableVoters: voters(2), highestLogPosition: null };
const NO_MAJORITY = { ...ONE_ABSENT, isMajorityUp: false };
const LEARNER = { id: 3, address: "m3:2380", voter: false };

test.each<[string, Voter, Voter, Partial<TermPollResult>]>([
  ["a leader", { status: { role: "leader" } }, {}, { hasLeader: true }],
  ["a later saved term", {}, { hardState: { currentTerm: 7 } }, { highestTerm: 7 }],
  ["a shorter log of a later term", { status: { lastLogIndex: 5, lastLogTerm: 4 } }, {}, RAISED],
  ["a lost log end", {}, { hardState: { abstainsUntil: LATER, hasLostEnd: true } }, RAISED],
  [
    "a lost end that has grown back",
    { hardState: { abstainsUntil: { index: 9, term: 2 }, hasLostEnd: true } },
    DOWN,
    ONE_ABSENT,
  ],
  ["a voter that is catching up", {}, { hardState: { abstainsUntil: LATER } }, {}],
  ["a copy", {}, { status: "waits", copyEnd: LATER }, RAISED],
  ["a damaged voter", {}, { status: "waits" }, { highestLogPosition: null }],
  ["the files of another member", {}, { identity: { serverId: 1 } }, ONE_ABSENT],
  ["the files of another cluster", {}, { identity: { clusterId: "d" } }, ONE_ABSENT],
  ["the status of another member", {}, { status: { id: 1 } }, { highestLogPosition: null }],
  [
    "the status of another cluster",
    {},
    { status: { clusterId: "d", members: voters(2, 3) } },
    { highestLogPosition: null },
  ],
  ["only a voter that abstains", { status: { abstains: true } }, DOWN, NO_MAJORITY],
  ["only a voter that has just started", { status: { uptimeMs: 999 } }, DOWN, NO_MAJORITY],
  [
    "only a voter that reports no last term",
    { status: { lastLogTerm: undefined as never } },
    DOWN,
    { ...NO_MAJORITY, highestReportedPosition: LOG_ORIGIN },
  ],
  ["only a copy", { status: "waits", copyEnd: END }, DOWN, NO_MAJORITY],
  [
    "a further voter",
    { status: { members: voters(0, 1, 2, 3) } },
    DOWN,
    { ...NO_MAJORITY, unreachableVoters: voters(2, 3) },
  ],
  ["a learner", { status: { members: [...voters(0, 1, 2), LEARNER] } }, {}, {}],
])("P21: a roll call that finds %s", async (_, first, second, differences) => {
  const peers = new ScriptedPeers();
  const at = (host: number): Voter => (host === 1 ? first : second);
  peers.setBoth({ role: "follower", lastLogIndex: END.index, lastLogTerm: END.term, uptimeMs: 1000 });
  if (second === DOWN) peers.down(2);
  peers.answers.Status = (_request, host) => {
    const { status = {} } = at(host);
    return typeof status === "string" ? refuseAsStarting() : { ...peers.statuses[host], ...status };
  };
  peers.answers.ReadFile = ({ name }, host) => {
    if (name === LAST_LOG_POSITION_PSEUDO_FILE)
      return { data: encodeTextRecord(JSON.stringify(at(host).copyEnd ?? null)) };
    const identity = { ...IDENTITY, serverId: host, ...at(host).identity };
    const hardState = { ...INITIAL_HARD_STATE, currentTerm: 3, ...at(host).hardState };
    return { data: encodeStateFile({ identity, hardState, snapshot: null, log: ["log-00000001.jsonl"] }) };
  };
  const roll = await peers.outcomeOf(pollTerms(peers.server, "c", voters(0, 1, 2)), 100);
  expect(roll).toMatchObject({ ...USUAL, ...differences });
});
