import { expect, test } from "bun:test";
import { symlink } from "node:fs/promises";
import { join } from "node:path";
import {
  extendStartTimeout,
  notifyReady,
  unixDatagramSender,
} from "../../../src/cli/shared/service-manager.ts";
import { createLogger } from "../../../src/base/observability/logger.ts";
import { openEtcdDirectory } from "../../../src/etcd-files/data-directory.ts";
import { createImportProgressLogger } from "../../../src/server/lifecycle/steps/import-progress.ts";
import { etcdDisk } from "../../etcd-files/recorded.ts";
import { spawnRaftkv } from "../raftkv-process.ts";
import { temporaryDirectory } from "../temporary-directory.ts";
import { notifySocket } from "../../harness/notify-socket.ts";
import { waitFor } from "../../harness/waiting.ts";
import { Deployment } from "../../harness/deployment.ts";
import { builtWith } from "../../harness/programs.ts";
import { needs } from "../../needs.ts";

test.each(["", "@"])("READY=1 reaches the socket %sPATH", async (prefix) => {
  await using directory = await temporaryDirectory();
  const name = prefix + join(directory.path, "notify");
  using systemd = notifySocket(name);
  await notifyReady(unixDatagramSender(name));
  expect(systemd.messages()).toEqual(["READY=1"]);
});

test("a long start extends systemd's timeout again and again", async () => {
  await using directory = await temporaryDirectory();
  const name = join(directory.path, "notify");
  using systemd = notifySocket(name);
  using _ = extendStartTimeout(unixDatagramSender(name), 5);
  await waitFor("two messages have arrived", () => systemd.messages().length >= 2);
  expect(new Set(systemd.messages())).toEqual(new Set(["EXTEND_TIMEOUT_USEC=90000000"]));
});

test("the timeout is extended while etcd's data is read, during which no timer fires", async () => {
  await using etcd = await openEtcdDirectory((await etcdDisk("3.7.4", "/a/")).mount(), "/a");
  const sent: string[] = [];
  const extending = extendStartTimeout((text) => sent.push(text) > 0, 0);
  // The keys are read before this call returns.
  const reading = etcd.readState(createImportProgressLogger(createLogger("server")));
  extending?.[Symbol.dispose]();
  expect(new Set(sent)).toEqual(new Set(["EXTEND_TIMEOUT_USEC=90000000"]));
  await reading;
});

// As with MemoryDenyWriteExecute=yes.
for (const program of ["perl", "python3", "systemd-notify"]) {
  const path = Bun.which(program, { PATH: "/usr/bin:/bin" });
  needs(program, path !== null).longTest(
    `without executable memory, the JIT build sends READY=1 with ${program}, and warns`,
    async () => {
      await using deployment = await Deployment.create();
      const { directory } = deployment;
      await symlink(path ?? "", join(directory, program));
      const name = `@${directory}`;
      using systemd = notifySocket(name);
      const env = { PATH: directory, NOTIFY_SOCKET: name, BUN_JSC_useJIT: "0" };
      await using frontend = spawnRaftkv([], { cwd: directory, env, program: [builtWith("jit")] });
      await waitFor("READY=1 has arrived", () => systemd.messages().includes("READY=1"));
      frontend.kill();
      const log = await frontend.stderr.text();
      expect(log).toContain("triples the CPU time");
      expect(log.includes("NotifyAccess=all")).toBe(program === "systemd-notify");
    },
    120_000,
  );
}
