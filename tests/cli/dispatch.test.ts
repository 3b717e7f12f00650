import { expect, test } from "bun:test";
import { runCommandLine } from "../../src/cli/command-line.ts";
import { dispatch } from "../../src/cli/dispatch.ts";
import { failureResult } from "../../src/cli/shared/result.ts";

test.each(["put", "get", "delete", "list", "watch", "lock", "status", "check", "ls", "rm", "del", "set"])(
  "%s answers as it does through the full parser",
  async (name) => {
    for (const args of [
      [name, "--unknown"],
      [name, "--help"],
      ["--json", "--timeout", "never", name, "key"],
    ])
      expect(await dispatch(args).catch(failureResult)).toEqual(
        await runCommandLine(args).catch(failureResult),
      );
  },
);
