import { expect, test } from "bun:test";
import { RaftKvError } from "../../../src/base/errors.ts";
import { DivergedHistoryError } from "../../../src/engine/storage/recovery/corrupt-mark.ts";
import {
  findNextStep,
  withNextStep,
  noFilesAdvice,
  surveyRunningCluster,
} from "../../../src/server/lifecycle/next-step.ts";
import { defaultConfig } from "../../../src/base/config/config.ts";
import {
  EXISTING_FILES_ONLY_INTENT,
  type StartupIntent,
} from "../../../src/server/lifecycle/model/intent.ts";
import { AUTOMATIC } from "./scripted-member.ts";
import { ScriptedPeers } from "./steps/scripted-peers.ts";

test.each([
  [[0], /First run "raftkv snapshot save member.backup --data-dir \/state"/],
  [[0, 1], /"mv .*--data-dir \/state\/server_0.other-history"/],
])("D5: another history is saved apart from the other members of the directory %j", async (ids, advice) => {
  const peers = new ScriptedPeers({ config: defaultConfig() });
  const { fs, memberComponents } = peers.server;
  await fs.makeDirectory("/state");
  for (const id of ids) await fs.writeFile(`/state/server_${id}.json`, new Uint8Array());
  expect(await peers.outcomeOf(findNextStep(memberComponents, new DivergedHistoryError(0)), 5000)).toMatch(
    advice,
  );
});

test.each<[string, StartupIntent, boolean]>([
  ["--auto-join", AUTOMATIC, true],
  ["--auto-join on a platform", { ...AUTOMATIC, platform: {} as never }, false],
  ["neither", EXISTING_FILES_ONLY_INTENT, false],
])("whether a member with another history and %s is told to start again", async (_, intent, startsAgain) => {
  const peers = new ScriptedPeers({ config: defaultConfig(), intent });
  const advise = (error: RaftKvError) =>
    peers.outcomeOf(findNextStep(peers.server.memberComponents, error), 5000);
  expect((await advise(new DivergedHistoryError(0)))?.includes("Start it again")).toBe(startsAgain);
  expect(await advise(new RaftKvError("io", "the port is in use"))).toBeNull();
});

test("the next step follows the error's own advice, and the first error stays as it is", () => {
  const error = new RaftKvError("corruption", "a file is damaged", { advice: "Restore it." });
  expect(withNextStep(error, "Or salvage it")).toMatchObject({
    code: "corruption",
    problem: "a file is damaged",
    message: "a file is damaged. Restore it. Or salvage it",
  });
  expect(error.message).toBe("a file is damaged. Restore it.");
});

test("a member without files is told how to rejoin the cluster that lists it", async () => {
  const peers = new ScriptedPeers();
  const advice = surveyRunningCluster(peers.server, ["m1:2380", "m2:2380"], 0).then((cluster) =>
    noFilesAdvice(cluster, 0),
  );
  expect(await peers.outcomeOf(advice, 100)).toMatch(/Check the data directory.*--rejoin --cluster-id c/);
});
