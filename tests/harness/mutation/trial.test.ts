import { expect } from "bun:test";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { longTest } from "../../long-test.ts";
import { confirmedTrial } from "./trial.ts";

longTest.each([
  ["only the first time", "!existsSync(ran)", false],
  ["also without the mutation", "true", false],
  ["only with the mutation", "Bun.env.IS_MUTATED", true],
])("a test that times out %s is judged by its repetitions", async (_when, timesOut, isFound) => {
  await mkdir("dist", { recursive: true });
  const directory = await mkdtemp("dist/trial-");
  await using _ = { [Symbol.asyncDispose]: () => rm(directory, { recursive: true }) };
  const file = `${directory}/waiting.test.ts`;
  await Bun.write(
    file,
    `import { test } from "bun:test";
    import { existsSync, writeFileSync } from "node:fs";
    test("it waits (a while)", async () => {
      const ran = "${directory}/ran";
      if (!(${timesOut})) return;
      writeFileSync(ran, "");
      await Bun.sleep(600);
      throw new Error("timed out");
    });`,
  );
  const { failure } = await confirmedTrial("quick tests", [file], { IS_MUTATED: "1" });
  expect(failure).toBe(isFound ? file : null);
});

longTest("a mutation leaves the same file of an earlier release alone", async () => {
  await mkdir("dist", { recursive: true });
  const directory = await mkdtemp("dist/trial-");
  await using _ = { [Symbol.asyncDispose]: () => rm(directory, { recursive: true }) };
  const [source, file] = [`${directory}/value.ts`, `${directory}/value.test.ts`];
  for (const path of [source, `${directory}/release/${source}`]) await Bun.write(path, "export default 1;");
  await Bun.write(
    file,
    `import { expect, test } from "bun:test";
    import now from "./value.ts";
    import released from "./release/${source}";
    test("values", () => expect([now, released]).toEqual([2, 1]));`,
  );
  const MUTATION = JSON.stringify({ file: source, start: 15, end: 16, text: "2" });
  expect(await confirmedTrial("quick tests", [file], { MUTATION })).toMatchObject({ failure: null });
});
