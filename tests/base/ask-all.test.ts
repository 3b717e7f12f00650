import { expect, test } from "bun:test";
import { successfulAnswers, askAll } from "../../src/base/ask-all.ts";
import { RaftKvError } from "../../src/base/errors.ts";

test("answers, refusals and silence stay apart, in the order of the members", async () => {
  const replies = [
    new RaftKvError("unavailable", "silent"),
    false,
    new RaftKvError("permissionDenied", "refused"),
    [],
  ];
  const outcomes = await askAll(replies.keys(), async (id) => {
    await Bun.sleep(replies.length - id);
    if (replies[id] instanceof RaftKvError) throw replies[id];
    return replies[id];
  });
  expect(outcomes).toEqual(replies.map((answer, member) => ({ member, answer })));
  expect(successfulAnswers(outcomes)).toEqual([false, []]);
});

test("a bug does not count as a member that is down", async () => {
  await expect(askAll([0], () => Promise.reject(new TypeError("bug")))).rejects.toThrow("bug");
});
