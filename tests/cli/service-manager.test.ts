import { expect, test } from "bun:test";
import { join } from "node:path";
import { notifyReady } from "../../src/cli/shared/service-manager.ts";
import { temporaryDirectory } from "./temporary-directory.ts";
import { notifySocket } from "../cluster/notify-socket.ts";

test.each(["", "@"])("READY=1 reaches the socket %sPATH", async (prefix) => {
  await using directory = await temporaryDirectory();
  const name = prefix + join(directory.path, "notify");
  using systemd = notifySocket(name);
  await notifyReady(name);
  expect(systemd.messages()).toEqual(["READY=1"]);
});
