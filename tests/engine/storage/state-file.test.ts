import { expect, test } from "bun:test";

import { RaftKvError } from "../../../src/base/errors.ts";
import { CLUSTER_V1_FILE_FORMAT } from "../../../src/engine/storage/server-files.ts";
import {
  decodeStateFile,
  encodeStateFile,
  type StateFileContent,
} from "../../../src/engine/storage/state-file.ts";
import { IDENTITY, SPREAD, term } from "./sample-log.ts";
import { NEWEST_FILE_FORMAT } from "../../../src/engine/storage/raised-format.ts";
import { longTest } from "../../long-test.ts";

const PATH = "raft_state/server_1.json";
const STATE: StateFileContent = {
  identity: IDENTITY,
  hardState: term(17, 2),
  snapshot: null,
  log: [],
};
const FULL_STATE: StateFileContent = {
  identity: { ...IDENTITY, members: SPREAD, membersFrom: 30 },
  hardState: { currentTerm: 17, votedFor: 2, abstainsUntil: { index: 41, term: 16 } },
  snapshot: "snapshot-40.jsonl",
  log: ["log-0000000000000031.bin", "log-0000000000000052.bin"],
};

/** Returns the error of decoding; null if there is none. */
function refused(bytes: Uint8Array): RaftKvError | null {
  try {
    decodeStateFile(PATH, bytes);
    return null;
  } catch (error) {
    if (error instanceof RaftKvError) return error;
    throw error;
  }
}

test("a state is decoded as it was encoded, from indented JSON", () => {
  const highestTerm = { ...STATE, hardState: term(Number.MAX_SAFE_INTEGER, 0) };
  for (const state of [STATE, FULL_STATE, highestTerm]) {
    const bytes = encodeStateFile(state);
    expect(decodeStateFile(PATH, bytes)).toEqual(state);
    expect(JSON.parse(Buffer.from(bytes).toString())).toMatchObject(state);
  }
  expect(Buffer.from(encodeStateFile(STATE)).toString()).toMatch(/^\{\n {2}"format": \d+,\n[^]*\n\}\n$/);
});

longTest("P4: a flipped bit in the state file is refused or makes no difference", () => {
  for (const state of [STATE, FULL_STATE]) {
    const bytes = encodeStateFile(state);
    for (let at = 0; at < bytes.length; at++) {
      for (let bit = 0; bit < 8; bit++) {
        const flipped = Uint8Array.from(bytes);
        flipped[at] = (flipped[at] ?? 0) ^ (1 << bit);
        if (refused(flipped) === null) expect(decodeStateFile(PATH, flipped)).toEqual(state);
      }
    }
  }
});

test("P7: an empty, cut, edited or garbage state file is corruption, with the file's name", () => {
  const text = Buffer.from(encodeStateFile(FULL_STATE)).toString();
  const bad = [
    "",
    "\0".repeat(64),
    "garbage",
    "null",
    "[]",
    "{}",
    text.slice(0, -3),
    `\ufeff${text}`,
    text.replace(`"currentTerm": 17`, `"currentTerm": 16`),
    text.replace(`"votedFor": 2`, `"votedFor": null`),
    text.replace(`"currentTerm": 17,`, ``),
    text.replace(`"currentTerm"`, `"term": 1, "currentTerm"`),
  ];
  for (const content of bad) {
    const error = refused(Buffer.from(content));
    expect([content, error?.code]).toEqual([content, "corruption"]);
    expect(error?.message).toStartWith(PATH);
    expect(error?.message).not.toContain("\n");
  }
});

test("P10: a state file of another format is refused", () => {
  for (const format of [CLUSTER_V1_FILE_FORMAT - 1, NEWEST_FILE_FORMAT + 1]) {
    const error = refused(Buffer.from(JSON.stringify({ format, somethingElse: true })));
    expect(error?.code).toBe("failedPrecondition");
    expect(error?.message).toBe(
      `${PATH}: has format ${format}; this version of raftkv reads format ${NEWEST_FILE_FORMAT}${format > CLUSTER_V1_FILE_FORMAT ? ". A newer raftkv wrote it: use that version or a later one" : ""}`,
    );
  }
});

test("P4: a damaged format number is corruption, and not another format", () => {
  const text = Buffer.from(encodeStateFile(STATE)).toString();
  for (const format of [0, CLUSTER_V1_FILE_FORMAT - 1, NEWEST_FILE_FORMAT + 1])
    expect(refused(Buffer.from(text.replace(/\d+/, String(format))))?.code).toBe("corruption");
});
