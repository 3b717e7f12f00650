import { expect, test } from "bun:test";
import { withUserAsSubject } from "../../../src/cli/commands/limits/user-option.ts";
import { limitSetCommand } from "../../../src/cli/commands/limits/limit.ts";
import { done } from "../../../src/cli/shared/result.ts";

const echo = withUserAsSubject({ ...limitSetCommand, run: async (args) => done(args.join(" "), {}) });

test.each([
  ["--user batch --keys 1", "--for-user batch --keys 1"],
  ["--user root:pw --dry-run --user=batch", "--user root:pw --dry-run --for-user=batch"],
  ["--user root:pw --dry-run /a/", "--user root:pw --dry-run /a/"],
  ["--for-user batch --user root", "--for-user batch --user root"],
])("only without a prefix, the last --user is the one that is limited: %s", async (typed, meant) => {
  expect(await echo.run(typed.split(" "))).toEqual(done(meant, {}));
});

test.each([
  ["--user batch --dry-run --user root:pw", "--for-user batch --dry-run --user root:pw"],
  ["--user=batch --user=root", "--for-user=batch --user=root"],
  ["--user root:pw --dry-run", "--user root:pw --dry-run"],
  ["--user root --dry-run", "--for-user root --dry-run"],
  ["--user root:pw --user root", "--user root:pw --for-user root"],
  ["--user system:node", "--for-user system:node"],
])("the login of root does not become the name of a limit: %s", async (typed, meant) => {
  expect(await echo.run(typed.split(" "))).toEqual(done(meant, {}));
});
