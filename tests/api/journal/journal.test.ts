import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  appendFileSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { ClientActionAuditor } from "../../../src/api/journal/audit.ts";
import { droppedEventWarnings, journalService } from "../../../src/api/journal/journal-service.ts";
import { Journal, MAX_JOURNAL_BYTES } from "../../../src/api/journal/journal.ts";
import { OsFileSystem } from "../../../src/engine/storage/fs/os-file-system.ts";
import { encodeTextRecord } from "../../../src/engine/storage/text-record.ts";
import { longTest } from "../../long-test.ts";

// No timer fires, so `close` waits for the disk however slow it is.
const clock = { nowMs: () => 0, setTimer: () => ({ cancel() {} }), defer() {} };
let [directory, path] = ["", ""];
beforeEach(() => void (path = `${(directory = mkdtempSync(`${tmpdir()}/journal-`))}/events.jsonl`));
afterEach(() => rmSync(directory, { recursive: true }));

async function run(act: (journal: Journal) => void = () => {}) {
  const log = { info() {}, warn() {} };
  const journal = new Journal({
    memberId: 0,
    processId: crypto.randomUUID(),
    clock,
    nowEpochMs: () => 1000,
    log,
  });
  journal.open(new OsFileSystem(), path, () => {});
  act(journal);
  await journal.close();
  return journal;
}

const add = (text: string) =>
  run((journal) => journal.record({ kind: "userChanged", text, user: "root", address: "10.0.0.7" }));
const texts = ({ events }: Journal) => events.map(({ text }) => text);

longTest("a flood displaces only its own kind, says so, and keeps the file bounded", async () => {
  await add("rare");
  for (let round = 0; round < 3; round++) {
    await run((journal) => {
      for (let count = 0; count < 450; count++) journal.record({ kind: "warning", text: "x".repeat(5000) });
    });
    expect(statSync(path).size).toBeLessThanOrEqual(MAX_JOURNAL_BYTES);
  }
  const { events } = await run();
  expect(events[0]?.text).toBe("rare");
  expect(droppedEventWarnings(events, 0)).toEqual([expect.stringMatching(/kinds: warning$/)]);
});

test("a torn line costs no other event, and a damaged one is reported", async () => {
  await add("one");
  appendFileSync(path, '01234567 {"id');
  await add("two");
  expect(texts(await run())).toEqual(["one", "two"]);
  writeFileSync(path, readFileSync(path, "utf8").replace("one", "eno"));
  expect(texts(await run())).toEqual(["two", expect.stringContaining("damaged")]);
});

test("the records of another file are reported once", async () => {
  writeFileSync(path, encodeTextRecord("[1]"));
  await run();
  expect(texts(await run())).toEqual([expect.stringContaining("damaged")]);
  expect(readFileSync(path, "utf8")).not.toContain("[1]");
});

test("without a usable file, events stay in memory", async () => {
  mkdirSync(path);
  const journal = await add("one");
  expect([texts(journal), journal.fileError]).toEqual([["one"], expect.stringContaining(path)]);
});

test("failed logins are counted for each author, across a restart", async () => {
  await run((journal) => {
    const audit = new ClientActionAuditor(journal, clock);
    for (let count = 0; count < 100; count++) audit.recordFailedLogin("10.0.0.7 alice");
    audit.recordFailedLogin("10.0.0.8");
  });
  expect((await run()).events).toMatchObject([
    { user: "alice", repeats: 99 },
    { address: "10.0.0.8", repeats: 0 },
  ]);
});

test("only root reads authors, addresses and names", async () => {
  const own = {
    journal: await add('user "eve" was added'),
    identity: { clusterId: "", serverId: 0 },
    nowEpochMs: () => 0,
    memberNames: () => [],
  };
  const read = async (method: "Events" | "Timeline", isRoot: boolean) =>
    (
      await journalService(null as never, { ...own, isRoot: () => isRoot })[method](
        { sinceMs: 0, clusterId: "", to: 0 },
        null as never,
      )
    ).events;
  expect(await read("Events", true)).toMatchObject([{ user: "root", address: "10.0.0.7" }]);
  expect(await read("Events", false)).toMatchObject([{ text: "a user was changed", user: "", address: "" }]);
  expect(await read("Timeline", true)).toEqual([]);
});

test("a request with an unknown outcome is not the author of another leader's change", async () => {
  const audit = new ClientActionAuditor(await run(), clock);
  const removal = { kind: "remove", id: 3, term: 1 } as const;
  await audit.runChangeAttributedTo(removal, "10.0.0.7", async () => ({ kind: "unknown" }));
  expect(audit.authorOf(removal)).not.toBeNull();
  expect(audit.authorOf({ ...removal, term: 2 })).toBeNull();
});
