/** This build continues a standby of each release from each stage. */
import { describe, expect, setDefaultTimeout } from "bun:test";
import { $ } from "bun";
import { EXECUTABLE } from "../../harness/programs.ts";
import { needsProgram } from "../../needs.ts";
import { Pair, put, untilSaid, type Stage } from "./pair.ts";

setDefaultTimeout(600_000);
const { longTest } = needsProgram("go");
const CONFIRMED = ["--yes", "--stopped", "m0"];
/** The recorded files are copies, whose revisions would jump. */
const MOVED = { flags: ["--bump-revision=0"] };

async function recorded(commit: string, stage: Stage) {
  const pair = await Pair.create(EXECUTABLE);
  for (const side of ["source", "standby"] as const) {
    const directory = pair[side].dataDirectory(0);
    await $`mkdir ${directory}`;
    await $`tar -xzf ${import.meta.dir}/${commit}.tar.gz -C ${directory} --strip-components=2 ./${stage}-${side}`;
  }
  return pair;
}

const read = ({ standby }: Pair, key: string, revision = 0) =>
  standby.call(0, "kv/range", { key: btoa(key), revision, serializable: true });

async function takeOver(pair: Pair) {
  await pair.seal();
  await pair.source.kill([0]);
  expect(await pair.follow("takeover", CONFIRMED).ended).toMatchObject({ code: 0 });
}

async function expectOpen(pair: Pair, revision: number, users = ["alice"]) {
  const { standby } = pair;
  expect(await read(pair, "key", 2)).toMatchObject({ kvs: [{ value: btoa("first") }] });
  expect(await read(pair, "key")).toMatchObject({
    kvs: [{ value: btoa("second"), version: "2", lease: "7" }],
  });
  expect(await standby.call(0, "lease/timetolive", { ID: 7 })).toMatchObject({ grantedTTL: "3600" });
  expect(await standby.call(0, "auth/user/list", {})).toMatchObject({ users });
  expect(await put(standby, "own", "")).toMatchObject({ header: { revision: String(revision + 1) } });
}

describe.each(["afa4fc6c", "95f98a20", "08ae288b", "fe22a866", "9f757db6"])("the files of %s", (commit) => {
  longTest.each([
    ["loading", 7],
    ["following", 4],
  ] as const)(
    "O1: a standby that was %s catches up with one load in all, and takes over",
    async (stage, revision) => {
      await using pair = await recorded(commit, stage);
      await pair.start(MOVED);
      await expect(put(pair.standby, "own", "")).rejects.toThrow("is a standby");
      await put(pair.source, "new", "value");
      pair.follow("run");
      await pair.untilProven();
      expect((await pair.follow("status").ended).output).toMatch(/loads: +1;/);
      await takeOver(pair);
      expect(await read(pair, "new")).toMatchObject({ kvs: [{ value: btoa("value") }] });
      await expectOpen(pair, revision);
    },
  );

  longTest("O1: a standby that was held keeps its data until --reload", async () => {
    await using pair = await recorded(commit, "held");
    await pair.start(MOVED);
    const agent = pair.follow("run");
    await untilSaid(agent, "keeps its data");
    await agent.stop("SIGTERM");
    expect(await read(pair, "key")).toMatchObject({ count: "1" });
    expect(await pair.follow("run", ["--reload"]).ended).toMatchObject({ code: 0 });
    expect(await read(pair, "key")).not.toHaveProperty("kvs");
    expect(await read(pair, "unrelated")).toMatchObject({ count: "1" });
  });

  longTest("O1: a standby that was fenced needs its source, and copies the rest", async () => {
    await using pair = await recorded(commit, "fenced");
    await pair.standby.start(0, MOVED);
    expect((await pair.follow("takeover", ["--yes"]).ended).output).toContain("start the source again");
    await pair.source.start(0);
    await takeOver(pair);
    await expectOpen(pair, 3, ["alice", "late"]);
  });

  longTest("O1: a standby that was sealed opens without its source", async () => {
    await using pair = await recorded(commit, "sealed");
    await pair.standby.start(0, MOVED);
    expect(await pair.follow("takeover", CONFIRMED).ended).toMatchObject({ code: 0 });
    await expectOpen(pair, 3);
  });

  longTest("O1: the fence of a standby that was sealed can be lifted", async () => {
    await using pair = await recorded(commit, "sealed");
    await pair.start(MOVED);
    await expect(put(pair.source, "new", "")).rejects.toThrow("corrupt cluster");
    expect(await pair.follow("takeover", ["--abort"]).ended).toMatchObject({ code: 0 });
    expect(await put(pair.source, "new", "")).toMatchObject({ header: { revision: "4" } });
  });

  longTest("O1: a standby that was open stays open", async () => {
    await using pair = await recorded(commit, "open");
    await pair.standby.start(0, MOVED);
    await expectOpen(pair, 3);
  });
});
