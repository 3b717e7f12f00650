/** What a running agent stores and reports. */
import { expect, spyOn, test } from "bun:test";
import { formatObjectName } from "../../../src/backup/archive/layout.ts";
import { MissingArchiveKeyError } from "../../../src/backup/objects/encryption.ts";
import { RaftKvError } from "../../../src/base/errors.ts";
import { pause } from "../../../src/base/clock.ts";
import { atWaypoint, hashName, logName } from "../archive/sample-names.ts";
import { runningBackup, ScriptedBackup } from "./scripted-backup.ts";
import { ScriptedMember, writeAt } from "./scripted-member.ts";
import { lineageSinceStandbyFullCopy } from "../../../src/engine/kv/state/lineage.ts";

test("K7: an agent stores a base, its hash and the log, proves them once, and reports that", async () => {
  const { backup, store, member } = await runningBackup();
  expect(member.reports.at(0)).toMatchObject({ archivedIndex: 3, isUnsure: false });
  await backup.pass(10_000);
  expect(store.summary()).toBe("base 3, hash 3, log 4-5");
  expect(backup.report).toMatchObject({
    archivedIndex: 5,
    neededIndex: 6,
    isUnsure: false,
    fault: "",
    proofAgeMs: expect.closeTo(10_750, -3),
  });
  expect(backup.lines.map((line) => line.split(" {")[0])).toEqual([
    "info: archiving",
    "info: base stored",
    "info: the archive is proven",
  ]);
  expect(store.callLog.filter((call) => call === "list a/").length).toBeWithin(6, 9);
  expect(backup.refreshes).toBe(3);
});

test("K7: a proof is no newer than the last listing, because only a listing shows that log objects are lost", async () => {
  const { backup, store } = await runningBackup({
    listingIntervalMs: 30_000,
    testRestoreIntervalMs: 5000,
  });
  await backup.write("6");
  store.lose(/log\/0*4-/);
  await backup.pass(8000);
  expect(backup.proofs).toHaveLength(2);
  expect((backup.report as { proofAgeMs: number }).proofAgeMs).toBeGreaterThan(8000);
});

test("K7: without a base an agent is unsure for three seconds, and then names the cause", async () => {
  const backup = new ScriptedBackup();
  backup.member.fail("TakeBase");
  backup.start();
  await backup.pass(2500);
  expect(backup.report).toMatchObject({ archivedIndex: 0, isUnsure: true });
  expect(backup.report).not.toHaveProperty("proofAgeMs");
  await backup.pass(1000);
  expect(backup.report).toMatchObject({ isUnsure: false, fault: "waits for a base: it has failed" });
  backup.member.recover();
  await backup.pass(4000);
  expect(backup.report).toMatchObject({ archivedIndex: 3, fault: "" });
  expect(backup.linesWith("can bring the archive up to date again")).toHaveLength(1);
});

test("K7: an agent that has read nothing for a second is unsure", async () => {
  const { backup, member } = await runningBackup();
  member.fail("ReadLog");
  await backup.pass(1500);
  expect(backup.report).toMatchObject({ isUnsure: true, fault: "" });
});

test.each([false, true])(
  "K7: without a quorum, a survivor learns how far the archive reaches (a proof is due: %p)",
  async (isProofDue) => {
    const { backup, store, member } = await runningBackup();
    const survivor = new ScriptedMember(backup.clock, member.entries.slice(0, 3));
    survivor.reply = { isCurrent: false };
    member.fail();
    if (isProofDue) {
      backup.verdict = () => Promise.reject(new RaftKvError("unavailable", "no memory"));
      store.damage(backup.proofs[0] ?? "", "truncate");
    }
    await backup.pass(3000);
    backup.members.push(survivor);
    await backup.pass(1000);
    expect(survivor.reports.at(-1)).toMatchObject({ archivedIndex: 5, isUnsure: !isProofDue });
  },
);

test("K7: an archive that cannot be listed counts for nothing, until it can again", async () => {
  const { backup, store } = await runningBackup();
  store.isDown = true;
  await backup.pass(2000);
  expect(backup.report).toMatchObject({
    archivedIndex: 0,
    fault: expect.stringContaining("cannot be checked"),
  });
  store.isDown = false;
  await backup.pass(2000);
  expect(backup.report).toMatchObject({ archivedIndex: 5, fault: "" });
});

test.each([
  ["invalidArgument", 1],
  ["unavailable", 0],
] as const)("a report that fails with %s is logged %d times", async (code, lines) => {
  const { backup, member } = await runningBackup();
  member.fail("ReportArchived", code);
  await backup.pass(1000);
  expect(backup.linesWith("cannot report to the members")).toHaveLength(lines);
});

test("the first write after a minute brings a hash", async () => {
  const { backup, store } = await runningBackup();
  await backup.pass(61_000);
  expect(store.summary("a/hash")).toBe("hash 3");
  await backup.write("6");
  await backup.write("7");
  expect(store.summary("a/hash")).toBe("hash 3, hash 6");
});

test("K6: a proof waits for one hash of the latest state, which follows its entry into the archive", async () => {
  const { backup, store, member } = await runningBackup({ testRestoreIntervalMs: 3000 });
  const seen: string[] = [];
  backup.verdict = async () => (seen.push(store.summary("a/hash")), null);
  store.beforeCall = (_, name) => (name.includes("/log/") ? pause(backup.clock, 50) : undefined);
  member.elect();
  await backup.pass(6000);
  expect(seen).toEqual(["hash 3, hash 6", "hash 3, hash 6"]);
  expect(
    [...store.objects.keys()].map((name) => name.split("/")[1]).filter((kind) => kind !== "quiet"),
  ).toEqual(["base", "hash", "log", "log", "hash"]);
  expect(member.calls.filter((call) => call === "ReadHash")).toHaveLength(2);
});

test("a member without a leader is not asked for a hash", async () => {
  const { backup, store, member } = await runningBackup({ testRestoreIntervalMs: 2000 });
  member.reply = { isCurrent: false };
  await backup.pass(3000);
  expect(store.summary("a/hash")).toBe("hash 3");
});

test.each(["ReadHash", "TakeBase"])(
  "K5: nothing is stored of an answer to %s from another history",
  async (asked) => {
    const { backup, store, member } = await runningBackup({
      testRestoreIntervalMs: 2000,
      minLogBytesForNewBase: 1000,
    });
    const other = new ScriptedMember(backup.clock, []);
    other.write(..."uvwxyz");
    const { call } = member;
    spyOn(member, "call").mockImplementation((method, ...rest) =>
      (method === asked ? other.call : call)(method, ...rest),
    );
    await backup.write("6".repeat(1000));
    await backup.pass(3000);
    expect(store.summary()).not.toContain(asked === "ReadHash" ? "hash 6" : "base 6");
    expect(backup.linesWith("a member has another history")).toHaveLength(1);
  },
);

test("a base is stored as soon as the log is large enough, after the entries that lead to it", async () => {
  const { backup, store, member } = await runningBackup({
    minLogBytesForNewBase: 1000,
    listingIntervalMs: 1e6,
  });
  member.before = (method) => method === "TakeBase" && member.elect();
  for (const bases of ["base 3, base 8", "base 3, base 8, base 11"]) {
    await backup.write("x".repeat(550));
    expect(store.summary("a/base")).not.toBe(bases);
    await backup.write("x".repeat(550));
    expect(store.summary("a/base")).toBe(bases);
  }
  expect(
    [...store.objects.keys()]
      .map((name) => name.split("/")[1])
      .filter((kind) => kind !== "quiet")
      .slice(-3),
  ).toEqual(["log", "base", "hash"]);
  expect(new Set(backup.proofs).size).toBe(3);
});

test.each([
  [/log/, 3],
  [/base/, 0],
])(
  "K6: after the loss of %p, the report says entry %d until a base reaches the queue",
  async (lost, archivedIndex) => {
    const { backup, store, member } = await runningBackup();
    member.baseIndex = 4;
    store.lose(lost);
    await backup.pass(2000);
    expect(backup.report).toMatchObject({
      archivedIndex,
      fault: expect.stringContaining("snapshot is older than the log"),
    });
    expect(backup.linesWith("error: objects are missing")).toHaveLength(1);
    member.baseIndex = 5;
    await backup.pass(2000);
    expect(backup.report).toMatchObject({ archivedIndex: 5, fault: "" });
  },
);

test("K6: after the loss of the newest base, an older one is proven in its place", async () => {
  const { backup, store, member } = await runningBackup({ minLogBytesForNewBase: 1000 });
  await backup.write("x".repeat(1000));
  member.fail("TakeBase");
  store.lose(/base\/0+6|hash/);
  await backup.pass(3000);
  expect(backup.proofs.map((name) => /base\/0+(\d)/.exec(name)?.[1])).toEqual(["3", "6", "3"]);
  expect(store.summary("a/hash")).toBe("hash 6");
});

test("K6: an altered object brings a proof, and a failed proof a new base", async () => {
  const { backup, store, member } = await runningBackup();
  const [first = ""] = backup.proofs;
  backup.verdict = async (base) => (base === first ? "it is cut" : null);
  member.fail("TakeBase");
  store.damage(first, "truncate");
  await backup.pass(2000);
  expect(backup.report).toMatchObject({ archivedIndex: 0, fault: "cannot be restored: it is cut" });
  member.recover();
  await backup.pass(2000);
  expect(backup.report).toMatchObject({ archivedIndex: 5, fault: "" });
  expect(store.summary("a/base")).toBe("base 3, base 5");
});

test("K2: before a gap everything is uploaded, and the next base is beyond it", async () => {
  const { backup, store, member } = await runningBackup();
  member.elect();
  await backup.pass(100);
  member.firstIndex = 9;
  member.baseIndex = 6;
  await backup.write("7", "8");
  expect(backup.linesWith("error")).toEqual([expect.stringMatching(/has a gap.*"firstMissingIndex":7/)]);
  expect(backup.report).toMatchObject({
    archivedIndex: 6,
    neededIndex: 0,
    fault: expect.stringContaining("waits for a base"),
  });
  member.baseIndex = null;
  await backup.pass(1000);
  await backup.write("9");
  expect(store.summary()).toBe("base 3, base 8, hash 3, hash 8, log 4-5, log 6-6, log 9-9");
});

test("an entry that a member has again while the queue is uploaded leaves no gap", async () => {
  const { backup, store, member } = await runningBackup();
  store.isFull = true;
  await backup.write("6");
  member.firstIndex = 8;
  await backup.write("7");
  member.firstIndex = 1;
  await backup.pass(100);
  store.isFull = false;
  await backup.pass(3000);
  expect(store.summary()).toBe("base 3, hash 3, log 4-5, log 6-7");
});

test.each([
  ["diskFull", ""],
  ["unavailable", "log 4-4"],
] as const)("while the first base fails with %s, the archive gets %p", async (code, stored) => {
  const backup = new ScriptedBackup();
  const { store } = backup;
  store.beforeCall = (_, name) =>
    name.includes("/base/") ? Promise.reject(new RaftKvError(code, "no")) : undefined;
  backup.start();
  await backup.pass(300);
  await backup.write("4");
  expect(store.summary()).toBe(stored);
  store.beforeCall = () => {};
  await backup.pass(2000);
  await backup.write("5");
  expect(backup.report).toMatchObject({ archivedIndex: 5, fault: "" });
});

test("a base is taken from a follower", async () => {
  const backup = new ScriptedBackup();
  const follower = new ScriptedMember(backup.clock);
  backup.members.push(follower);
  backup.member.reply = { isLeader: true };
  backup.start();
  await backup.pass(290);
  expect([backup.member.calls.includes("TakeBase"), follower.calls.includes("TakeBase")]).toEqual([
    false,
    true,
  ]);
});

test.each([
  ["the same keys", false, /none/, "base 3, hash 3, log 4-5"],
  ["other keys", true, /none/, "base 3, base 5, hash 3, hash 5, log 4-5"],
  ["no hash", false, /hash/, "base 3, hash 5, log 4-5"],
])("the next agent continues an archive with %s", async (_, hasOtherKeys, lost, stored) => {
  const { backup, store, agent } = await runningBackup();
  agent.abort();
  store.lose(lost);
  Object.assign(store, { isObjectEncryptedDifferently: async () => hasOtherKeys });
  backup.start();
  await backup.pass(1000);
  expect(store.summary()).toBe(stored);
  expect(backup.report).toMatchObject({ archivedIndex: 5, fault: "" });
  expect(backup.linesWith("continuing the archive")).toHaveLength(1);
  expect(backup.linesWith("the keys have changed")).toHaveLength(Number(hasOtherKeys));
});

test.each([
  ["a rolled-back cluster", "a", "x", "no key"],
  ["a restored cluster", "b", "v", "no key"],
  ["an unrelated cluster", "b", "x", "pending"],
])("an agent of %s without the key of the archive", async (_, clusterId, firstValue, outcome) => {
  const { backup, store, member, agent } = await runningBackup();
  agent.abort();
  member.entries = [writeAt(1, firstValue)];
  member.reply = { clusterId };
  Object.assign(store, {
    isObjectEncryptedDifferently: () => Promise.reject(new MissingArchiveKeyError("no key")),
  });
  expect(await backup.outcomeOf(backup.start().running, 500)).toBe(outcome);
});

test.each([true, false])(
  "K5: other entries in the same term get a new history (the agent restarts: %p)",
  async (restarts) => {
    const { backup, store, member, agent } = await runningBackup();
    if (restarts) agent.abort();
    member.entries.splice(4, 1, writeAt(5, "other"), writeAt(6));
    if (restarts) backup.start();
    await backup.pass(1000);
    expect([store.summary(), store.summary("a.2/")]).toEqual([
      "base 3, hash 3, log 4-5",
      "base 6, hash 6, origin 1",
    ]);
    expect(member.reports).toContainEqual(
      expect.objectContaining({ archivedIndex: 0, fault: "has another history than the cluster" }),
    );
    expect(backup.linesWith("may have different histories")).toHaveLength(1);
    expect(backup.linesWith("error: the cluster is not proven to continue")).toHaveLength(1);
  },
);

test("K5: a new history begins only when the last writes of the former one are uploaded", async () => {
  const { backup, store, member } = await runningBackup();
  store.beforeCall = (_, name) => (name.includes("/log/") ? pause(backup.clock, 1500) : undefined);
  await backup.write("6");
  member.entries.pop();
  await backup.pass(2000);
  expect([store.summary("a/log"), store.summary("a.2/base")]).toEqual(["log 4-5, log 6-6", "base 5"]);
});

test("K5: a folder with an object of another history gets no more entries", async () => {
  const { backup, store } = await runningBackup();
  await store.put(formatObjectName(logName(5, 5, atWaypoint(1))), Buffer.from("x"));
  store.isFull = true;
  await backup.write("6");
  await backup.pass(1000);
  store.isFull = false;
  await backup.pass(3000);
  expect([store.summary("a/log"), store.summary("a.2/base")]).toEqual(["log 4-5, log 5-5", "base 6"]);
});

test("an agent that is ahead of this one is not taken for another history", async () => {
  const { backup, store, member } = await runningBackup();
  store.beforeCall = async () => {
    store.beforeCall = () => {};
    member.write("6");
    await store.put(formatObjectName(hashName(6)), Buffer.from("h"));
  };
  await backup.pass(2000);
  expect([backup.linesWith("warn"), store.summary("a/log")]).toEqual([[], "log 4-5, log 6-6"]);
});

test("K6: an empty volume that is mounted gets a base, and no log that continues the former one", async () => {
  const { backup, store, member } = await runningBackup();
  store.mount();
  await backup.write("6");
  await backup.pass(4000);
  expect(store.summary()).toBe("base 6, hash 6");
  expect(member.reports).toContainEqual(
    expect.objectContaining({ fault: expect.stringContaining("wait for the volume") }),
  );
});

test("K2: a base from before the beginning of the queue is not stored", async () => {
  const backup = new ScriptedBackup();
  const { member } = backup;
  member.fail("ReadBase");
  backup.start();
  await backup.pass(50);
  member.baseIndex = 2;
  member.recover();
  await backup.pass(1000);
  expect(backup.store.summary()).toBe("");
});

test("K2: a base whose upload was overtaken by a gap does not count for the entries after it", async () => {
  const backup = new ScriptedBackup();
  const { store, member } = backup;
  const upload = store.put.bind(store);
  store.put = (...args) => upload(...args).then(() => pause(backup.clock, 300));
  backup.start();
  await backup.pass(20);
  member.firstIndex = 5;
  await backup.write("4");
  await backup.pass(1000);
  expect([store.summary(), backup.report]).toMatchObject(["base 3, base 4, hash 4", { archivedIndex: 4 }]);
});

test.each([
  [false, "log 4-4"],
  [true, ""],
])(
  "K6: the last writes of a lost cluster without a base stay with their volume (another one is mounted: %p)",
  async (isMounted, stored) => {
    const backup = new ScriptedBackup();
    const { store, member } = backup;
    store.beforeCall = (operation) =>
      operation === "put" ? Promise.reject(new RaftKvError("io", "no")) : undefined;
    backup.start();
    await backup.pass(300);
    await backup.write("4");
    member.reply = { clusterId: "b" };
    if (isMounted) store.mount();
    await backup.pass(1500);
    store.beforeCall = () => {};
    await backup.pass(6000);
    expect(store.summary()).toBe(stored);
  },
);

test("K6: damage brings a base also while no hash can be read", async () => {
  const { backup, store, member } = await runningBackup({ testRestoreIntervalMs: 2000 });
  backup.verdict = async () => {
    member.fail("");
    return "it is cut";
  };
  await backup.pass(1500);
  member.fail("TakeBase");
  await backup.write("6");
  member.before = (method) =>
    /TakeBase|ReadHash/.test(method) && Promise.reject(new RaftKvError("unavailable", "no"));
  await backup.pass(1000);
  member.fail("ReadHash");
  await backup.pass(4000);
  expect(store.summary("a/base")).toBe("base 3, base 6");
});

test("a long hash postpones the next one", async () => {
  const backup = new ScriptedBackup();
  backup.member.before = (method) => method === "ReadHash" && pause(backup.clock, 1000);
  backup.start();
  await backup.pass(65_000);
  await backup.write("4");
  await backup.pass(2000);
  expect(backup.store.summary("a/hash")).toBe("hash 3");
});

test("K8: a new history after the load of a standby is no error", async () => {
  const { backup, store, member, agent } = await runningBackup();
  agent.abort();
  member.write("6");
  member.reply = { waypoints: lineageSinceStandbyFullCopy(member.readLog().waypoints, 6) };
  backup.start();
  await backup.pass(500);
  expect([store.summary("a.2/base"), backup.linesWith("error")]).toEqual(["base 6", []]);
});
