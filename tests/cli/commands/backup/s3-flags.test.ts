import { expect, test } from "bun:test";
import { readdir } from "node:fs/promises";
import { failureLine } from "../../command-answer.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";

test.each([
  "backup run @/bucket --address 127.0.0.1:1",
  "backup status @",
  "backup verify @/bucket",
  "snapshot restore @/bucket @/state",
  "snapshot save --from @/bucket @/file --address 127.0.0.1:1",
  "snapshot save @/file --address 127.0.0.1:1",
  "get key --at 2 --from @/bucket --address 127.0.0.1:1",
])("%s refuses the flags of S3", async (line) => {
  await using directory = await temporaryDirectory();
  const words = line.split(" ").map((word) => word.replace("@", directory.path));
  const failure = await failureLine([...words, "--s3-region", "eu-west-1"]).catch(String);
  expect(failure).toMatch(/--s3-region needs .*s3:\/\/BUCKET/);
  expect(await readdir(directory.path)).toEqual([]);
});
