import { expect, test } from "bun:test";
import { withUserFlagAsLimitTarget } from "../../../src/cli/commands/limits/user-option.ts";
import { limitSetCommand } from "../../../src/cli/commands/limits/limit.ts";
import { successResult, UsageError } from "../../../src/cli/shared/result.ts";

const echo = withUserFlagAsLimitTarget({
  ...limitSetCommand,
  run: async (args) => successResult(args.join(" "), {}),
});

test.each([
  ["--user batch --keys 1", "--for-user batch --keys 1"],
  ["--user root:pw --dry-run --user=batch", "--user root:pw --dry-run --for-user=batch"],
  ["--user root:pw --dry-run /a/", "--user root:pw --dry-run /a/"],
  ["--for-user batch --user root", "--for-user batch --user root"],
])("only without a prefix, the last --user is the one that is limited: %s", async (typed, meant) => {
  expect(await echo.run(typed.split(" "))).toEqual(successResult(meant, {}));
});

test.each([
  ["--user batch --dry-run --user root:pw", "--for-user batch --dry-run --user root:pw"],
  ["--user=batch --user=root", "--for-user=batch --user=root"],
  ["--user root:pw --dry-run", "--user root:pw --dry-run"],
  ["--user root --dry-run", "--for-user root --dry-run"],
  ["--user root:pw --user root", "--user root:pw --for-user root"],
  ["--user ann:pw --user batch", "--user ann:pw --for-user batch"],
  ["--for-user system:node", "--for-user system:node"],
])("the login of root does not become the name of a limit: %s", async (typed, meant) => {
  expect(await echo.run(typed.split(" "))).toEqual(successResult(meant, {}));
});

test.each([
  "--user alice:secret --writes-per-second 1",
  "--user=alice:secret",
  "--user root --user alice:secret",
  "--user batch --user alice:secret",
  "--user alice:secret --user root:pw",
])("a --user that may have a password is refused, and not repeated: %s", async (typed) => {
  const error: unknown = await echo.run(typed.split(" ")).catch((thrown: unknown) => thrown);
  expect(error).toBeInstanceOf(UsageError);
  expect(String(error)).toContain("--for-user");
  expect(String(error)).not.toContain("secret");
});
