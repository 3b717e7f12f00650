import { expect, test } from "bun:test";
import { join } from "node:path";
import { extendStartTimeout, notifyReady } from "../../src/cli/shared/service-manager.ts";
import { temporaryDirectory } from "./temporary-directory.ts";
import { notifySocket } from "../cluster/notify-socket.ts";
import { waitFor } from "../cluster/waiting.ts";

test.each(["", "@"])("READY=1 reaches the socket %sPATH", async (prefix) => {
  await using directory = await temporaryDirectory();
  const name = prefix + join(directory.path, "notify");
  using systemd = notifySocket(name);
  await notifyReady(name);
  expect(systemd.messages()).toEqual(["READY=1"]);
});

test("a long start extends systemd's timeout again and again", async () => {
  await using directory = await temporaryDirectory();
  const name = join(directory.path, "notify");
  using systemd = notifySocket(name);
  using _ = extendStartTimeout(name, 5);
  await waitFor("two messages have arrived", () => systemd.messages().length >= 2);
  expect(new Set(systemd.messages())).toEqual(new Set(["EXTEND_TIMEOUT_USEC=90000000"]));
});
