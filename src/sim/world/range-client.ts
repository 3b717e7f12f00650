import type { KeyRange } from "../../engine/kv/key-range.ts";
import type { WatchedChange } from "../checks/store-changes.ts";
import { check } from "../checks/violation.ts";
import { range as numbers } from "./cluster.ts";
import type { DirectClient } from "./direct-client.ts";
import { Fields, getRange, headerOf, putAll, removeRange, versionOf } from "./etcd-messages.ts";

/** Several times as many as a step of the store handles. */
const KEYS = 16;
const MAX_PAUSE_US = 300_000;
const MAX_PADDING = 100;
/** Reads follow a delete at this distance at most, so that some arrive while it is applied. */
const MAX_READ_DELAY_US = 300;
/** The share of the rounds that delete. The others put. */
const DELETES = 0.4;

/** Puts and deletes many keys at once, and reads pages and counts of them meanwhile. Each answer must be one revision's (G8, G9). */
export async function changeRanges(client: DirectClient): Promise<void> {
  const { random } = client.cluster;
  while (await client.sleep(random.int(1, MAX_PAUSE_US))) {
    const write = random.chance(DELETES) ? deleteSome(client) : putSome(client);
    await Promise.all([write, readPage(client)]);
  }
}

function keyOf(number: number): string {
  return `r/${String(number).padStart(2, "0")}`;
}

function pickRange({ cluster: { random } }: DirectClient): KeyRange & { readonly end: string } {
  const first = random.skewed(0, KEYS - 1);
  return { start: keyOf(first), end: keyOf(random.int(first + 1, KEYS)) };
}

async function putSome(client: DirectClient): Promise<void> {
  const { random, timeline } = client.cluster;
  const puts = random.some(numbers(KEYS), 0.4).map((number) => ({
    key: keyOf(number),
    value: `r${timeline.nowUs}${".".repeat(random.skewed(0, MAX_PADDING))}`,
  }));
  await client.call(putAll(puts), { keys: puts.length });
}

async function deleteSome(client: DirectClient): Promise<void> {
  const { changes } = client.cluster.checks.stateMachine;
  const range = pickRange(client);
  const answer = await client.call(removeRange(range), range);
  if (!(answer instanceof Fields)) return;
  const [{ revision }, count] = [headerOf(answer), answer.integer(2)];
  const expected = changes.rangeAt(range, count === 0 ? revision : revision - 1);
  checkAnswer(
    `a delete of ${JSON.stringify(range)} at revision ${revision}`,
    describe(count, versionsIn(answer, 3)),
    describe(expected.length, expected),
  );
}

async function readPage(client: DirectClient): Promise<void> {
  const { random, checks } = client.cluster;
  const { changes } = checks.stateMachine;
  if (!(await client.sleep(random.int(1, MAX_READ_DELAY_US)))) return;
  const page = {
    range: pickRange(client),
    revision: random.chance(0.5) ? 0 : random.int(Math.max(1, changes.compactedRevision), changes.revision),
    limit: random.pick([0, 1, 3]),
    isDescending: random.chance(0.3),
    isSerializable: random.chance(0.5),
    countOnly: random.chance(0.2),
  };
  const answer = await client.call(getRange(page), page);
  if (!(answer instanceof Fields)) return;
  const revision = page.revision || headerOf(answer).revision;
  const all = changes.rangeAt(page.range, revision);
  const ordered = page.isDescending ? all.toReversed() : all;
  const shown = page.countOnly ? [] : ordered.slice(0, page.limit || Infinity);
  checkAnswer(
    `a read of ${JSON.stringify(page)} at revision ${revision}`,
    describe(answer.integer(4), versionsIn(answer, 2), answer.integer(3) !== 0),
    describe(all.length, shown, !page.countOnly && shown.length < all.length),
  );
}

function versionsIn(answer: Fields, field: number): readonly WatchedChange[] {
  return answer.messages(field).map((version) => versionOf(version, false));
}

function describe(count: number, versions: readonly WatchedChange[], hasMore = false): string {
  const shown = versions.map(({ key, modRevision, value }) => `${key}@${modRevision}=${value}`);
  return `${count} keys [${shown.join()}]${hasMore ? " and more" : ""}`;
}

function checkAnswer(what: string, found: string, expected: string): void {
  check("Revisions", found === expected, () => `${what} gets ${found} instead of ${expected}`);
}
