/** What an agent does when its archive lacks space (rule K10). */
import { expect, setDefaultTimeout, test } from "bun:test";
import { readArchivedHistory } from "../../../src/backup/archive/archive-objects.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { runningBackup } from "./scripted-backup.ts";
import { pause } from "../../../src/base/clock.ts";
import type { ObjectContent } from "../../../src/backup/objects/object-store.ts";

/** Time is virtual here, so only a test that hangs takes this long. */
setDefaultTimeout(300_000);

const MB = 1_000_000;
const BEFORE = "base 3, hash 3, log 4-5";
const SKIPPED = "base 3, base 30, hash 3, hash 30, log 4-5";
const CURRENT = { archivedIndex: 30, fault: "" };
const GAP = { gaps: expect.stringMatching(/has a gap.*revision 5\).*revision 30\)/) };

/** The archive ends at entry 5. `addBacklog` writes the entries 6 to 30, of 1 MB each. A base has 1 MB too. */
async function smallArchive(capacityBytes: number) {
  const running = await runningBackup();
  const { store, member } = running;
  store.capacityBytes = capacityBytes;
  member.base = Buffer.alloc(MB);
  member.maxEntries = 1;
  // Without this, each answer would checksum the whole backlog.
  const lineages = new Map<number, ReturnType<typeof member.lineageAt>>();
  const lineageAt = member.lineageAt.bind(member);
  member.lineageAt = (index) => lineages.getOrInsertComputed(index, lineageAt);
  const addBacklog = (): void => member.write(...Array.from({ length: 25 }, () => "x".repeat(MB)));
  const ranges = async (): Promise<string> =>
    (await readArchivedHistory(store, "a")).spans
      .map(({ first, last }) => `${first.index}-${last.index}`)
      .join();
  const slowDown = (msPerMegabyte: number): void => {
    const put = store.put.bind(store);
    async function* slowly(content: ObjectContent) {
      for await (const chunk of content instanceof Uint8Array ? [content] : content) {
        await pause(running.backup.clock, Math.ceil((chunk.length / MB) * msPerMegabyte));
        yield chunk;
      }
    }
    store.put = (name, content) => put(name, slowly(content));
  };
  return { ...running, addBacklog, ranges, slowDown };
}

/** As `smallArchive`, but the backlog was written while no agent ran, and a new agent has just been started. */
async function restartedWithBacklog(capacityBytes: number) {
  const small = await smallArchive(capacityBytes);
  small.agent.abort();
  small.addBacklog();
  return { ...small, ...small.backup.start() };
}

test("K10: a backlog that does not fit is skipped for a base that does, and the gap is reported", async () => {
  const { backup, store, member } = await restartedWithBacklog(8 * MB);
  await backup.pass(25_000);
  expect(store.summary()).toBe(BEFORE);
  expect(backup.report).toMatchObject({
    archivedIndex: 5,
    neededIndex: 6,
    fault: expect.stringMatching(/has room for a new base, but not.*leaves a gap/),
  });
  await backup.pass(15_000);
  expect(store.summary()).toBe(SKIPPED);
  expect(backup.report).toMatchObject({ ...CURRENT, ...GAP });
  expect(member.reports.filter((each) => Bun.deepMatch(CURRENT, each) && !("gaps" in each))).toEqual([]);
  expect(backup.proofs.at(-1)).toMatch(/base\/0+30-/);
  expect(backup.linesWith("error: the archive has a gap")).toHaveLength(1);
  expect(backup.linesWith("write to the archive").at(-1)).toContain("can write to the archive again");
  await backup.write("31");
  expect(backup.report).toMatchObject({ archivedIndex: 31, fault: "" });
  expect(store.usedBytes).toBeLessThan(1.1 * MB);
});

test("K10: a backlog that just fits is copied", async () => {
  const { backup, ranges } = await restartedWithBacklog(26.1 * MB);
  await backup.pass(5000);
  expect([await ranges(), backup.report]).toMatchObject(["3-30", CURRENT]);
});

test.each([
  ["isFull", 8, "3-5,30-30"],
  ["isFull", 30, "3-30"],
  ["isDown", 8, "3-5,30-30"],
  ["isDown", 30, "3-30"],
] as const)("K10: after %s for a minute, an archive of %d MB restores %s", async (outage, size, expected) => {
  const { backup, store, addBacklog, ranges } = await smallArchive(size * MB);
  store[outage] = true;
  addBacklog();
  await backup.pass(60_000);
  store[outage] = false;
  await backup.pass(50_000);
  expect([await ranges(), backup.report]).toMatchObject([expected, CURRENT]);
});

test("K10: space that is freed in steps after a long outage leaves no gap", async () => {
  const { backup, store, ranges } = await restartedWithBacklog(0);
  await backup.pass(60_000);
  store.capacityBytes = 8 * MB;
  await backup.pass(25_000);
  store.capacityBytes = 30 * MB;
  await backup.pass(10_000);
  expect([await ranges(), backup.report]).toMatchObject(["3-30", CURRENT]);
});

test("K10: without room for a base nothing is given up, and the report says what to do", async () => {
  const { backup, store, member } = await restartedWithBacklog(MB / 2);
  await backup.pass(60_000);
  expect(store.summary()).toBe(BEFORE);
  expect(backup.report).toMatchObject({
    neededIndex: 6,
    fault: expect.stringMatching(/is out of space.*no space left.*Free space there/),
  });
  expect(member.calls.filter((call) => call === "TakeBase").length).toBeLessThan(9);
});

test("K10: the backlog is given up only when the base is stored", async () => {
  const { backup, store, ranges } = await restartedWithBacklog(8 * MB);
  store.beforeCall = (operation, name) =>
    operation === "put" && name.includes("/base/") ? Promise.reject(new RaftKvError("io", "no")) : undefined;
  await backup.pass(45_000);
  expect(backup.report).toMatchObject({ neededIndex: 6 });
  store.beforeCall = () => {};
  store.capacityBytes = 30 * MB;
  await backup.pass(10_000);
  expect([await ranges(), backup.report]).toMatchObject(["3-30", CURRENT]);
});

test("K10: an agent that ends while the member takes the base begins no upload", async () => {
  const { backup, store, member, agent } = await restartedWithBacklog(8 * MB);
  await backup.pass(25_000);
  member.calls.length = 0;
  member.before = (method) => {
    if (method !== "TakeBase") return;
    agent.abort();
    store.callLog.length = 0;
  };
  await backup.pass(40_000);
  expect(member.calls).toContain("TakeBase");
  expect([store.summary(), store.callLog.filter((call) => call.startsWith("put"))]).toEqual([BEFORE, []]);
});

test("K10: a base that was stored although its upload failed needs no room for a second one", async () => {
  const { backup, store } = await restartedWithBacklog(1.5 * MB);
  const put = store.put.bind(store);
  store.put = async (name, content) => {
    await put(name, content);
    if (name.includes("/base/")) throw new RaftKvError("unavailable", "the answer is lost");
  };
  await backup.pass(80_000);
  expect([store.summary(), backup.report]).toMatchObject([SKIPPED, { ...CURRENT, ...GAP }]);
});

test("K10: two agents need room for only one base", async () => {
  const { backup, store } = await restartedWithBacklog(1.5 * MB);
  backup.start({ agentId: "second" });
  await backup.pass(80_000);
  expect(store.summary()).toBe(SKIPPED);
  expect(backup.member.reports.slice(-4)).toMatchObject([CURRENT, CURRENT, CURRENT, CURRENT]);
});

test("K10: queued entries do not take the room of the base that follows discarded ones", async () => {
  const { backup, store, member, addBacklog } = await smallArchive(8 * MB);
  store.isFull = true;
  addBacklog();
  await backup.pass(5000);
  member.firstIndex = 29;
  store.isFull = false;
  await backup.pass(50_000);
  expect([store.summary(), backup.report]).toMatchObject([SKIPPED, { ...CURRENT, ...GAP }]);
});

test("K10: a backlog of one object needs no trial, and is skipped too", async () => {
  const { backup, store, member } = await smallArchive(1.5 * MB);
  await backup.write("x".repeat(2 * MB));
  await backup.pass(40_000);
  expect(store.summary()).toBe("base 3, base 6, hash 3, hash 6, log 4-5");
  expect(backup.report).toMatchObject({ archivedIndex: 6, fault: "" });
  member.write("7");
  store.callLog.length = 0;
  await backup.pass(1000);
  expect(store.callLog.filter((call) => call.includes("trial"))).toEqual([]);
});

test.each(["keeps", "refuses"])("K10: a store that %s deletions loses no room to a trial", async (how) => {
  const { backup, store, ranges } = await restartedWithBacklog(27 * MB);
  if (how === "keeps") Object.assign(store, { keepsDeletedObjects: () => true });
  store.delete = async () => {
    if (how === "refuses") throw new RaftKvError("permissionDenied", "no");
  };
  await backup.pass(5000);
  expect([await ranges(), backup.report]).toMatchObject(["3-30", CURRENT]);
});

test("K10: entries that no member serves any more are uploaded without a trial", async () => {
  const { backup, store, member, ranges } = await restartedWithBacklog(8 * MB);
  await backup.pass(5000);
  member.fail();
  await backup.pass(40_000);
  expect([await ranges(), store.summary("a/base")]).toEqual(["3-10", "base 3"]);
});

test("K10: the trial of an agent that has died is removed", async () => {
  const { backup, store } = await runningBackup();
  await store.put("a/log/space-trial", Buffer.alloc(MB));
  await backup.pass(250_000);
  expect(store.usedBytes).toBeLessThan(MB);
});

test.each([1000 * MB, Infinity])(
  "K10: a burst after a quiet time goes into %d free bytes at once",
  async (size) => {
    const { backup, store, addBacklog, ranges } = await smallArchive(size);
    await backup.pass(15_000);
    addBacklog();
    await backup.pass(2000);
    expect([await ranges(), store.callLog.filter((call) => call.includes("trial"))]).toEqual(["3-30", []]);
  },
);

test("K10: a backlog that is being copied leaves room for a base when the space becomes short", async () => {
  const { backup, store, slowDown, ranges } = await restartedWithBacklog(1000 * MB);
  slowDown(200);
  await backup.pass(1200);
  store.capacityBytes = store.usedBytes + 8 * MB;
  await backup.pass(90_000);
  expect([await ranges(), backup.report]).toMatchObject([expect.stringMatching(/^3-\d+,30-30$/), CURRENT]);
});

test("K10: an agent that stops uploads the entries of a lost cluster without waiting", async () => {
  const { backup, store, member, agent, ranges } = await smallArchive(Infinity);
  store.isFull = true;
  member.write(...Array.from({ length: 10 }, () => "x".repeat(MB)));
  await backup.pass(5000);
  member.fail();
  await backup.pass(500);
  store.isFull = false;
  await backup.pass(3000);
  await backup.outcomeOf(agent.stop(), 30_000);
  expect(await ranges()).toBe("3-15");
});

test("K10: an agent that stops does not rest after a failed trial", async () => {
  const { backup, store, agent, addBacklog, slowDown, ranges } = await smallArchive(20 * MB);
  slowDown(200);
  await backup.pass(15_000);
  addBacklog();
  await backup.pass(6000);
  store.capacityBytes = 1000 * MB;
  await backup.outcomeOf(agent.stop(), 30_000);
  expect(await ranges()).toBe("3-30");
});

test("K10: a store that neither deletes nor overwrites keeps archiving", async () => {
  const { backup, store, addBacklog, ranges } = await smallArchive(100 * MB);
  store.beforeCall = (operation, name) => {
    if ((operation === "delete" || operation === "put") && store.objects.has(name))
      throw new RaftKvError("permissionDenied", "the object is retained");
  };
  for (let round = 0; round < 2; round++) {
    await backup.pass(15_000);
    addBacklog();
    await backup.pass(15_000);
  }
  expect(await ranges()).toBe("3-55");
});
