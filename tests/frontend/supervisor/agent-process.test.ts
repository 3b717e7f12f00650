import { expect, test } from "bun:test";
import { symlink } from "node:fs/promises";
import { BackupAgentProcess } from "../../../src/frontend/supervisor/agent-process.ts";
import { temporaryDirectory } from "../../cli/temporary-directory.ts";

test("an agent that cannot be started does not end its frontend, and is started later", async () => {
  await using directory = await temporaryDirectory();
  const [shell, started] = [`${directory.path}/sh`, `${directory.path}/started`];
  const agent = new BackupAgentProcess([shell, "-c", 'echo "$@" > "$0"', started]);
  agent.ensureRunningForCluster({
    clusterId: "one",
    members: [{ id: 0, address: "127.0.0.1:1", voter: true }],
  });
  await symlink("/bin/sh", shell);
  await agent.stop();
  expect(await Bun.file(started).text()).toBe("--address 127.0.0.1:1\n");
});
