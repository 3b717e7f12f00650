import { expect, test } from "bun:test";
import { rm } from "node:fs/promises";
import { resolveAgentConnection } from "../../../../src/cli/commands/backup/long-lived-connection.ts";
import { temporaryDirectory } from "../../temporary-directory.ts";
import { connectionOptions } from "../../../../src/cli/shared/connection/connection-options.ts";

test("each login reads --password-file again, and keeps the last password if the file is gone", async () => {
  await using directory = await temporaryDirectory();
  const [file, address] = [`${directory.path}/password`, "127.0.0.1:1"];
  await Bun.write(file, "old\n");
  const defaults = Object.entries(connectionOptions(5)).map(([name, each]) => [
    name,
    each.read(each.default, name),
  ]);
  const given = { address, user: "root", "password-file": file };
  const { user } = await resolveAgentConnection({
    ...Object.fromEntries(defaults),
    given,
    httpsOption: null,
  });
  for (const change of [() => Bun.write(file, "new\n"), () => Bun.write(file, ""), () => rm(file)]) {
    await change();
    expect(await user?.accounts()).toEqual([{ name: "root", password: "new" }]);
  }
});
