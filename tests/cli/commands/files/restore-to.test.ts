import { expect } from "bun:test";
import { readBackupFile } from "../../../../src/backup/backup-file.ts";
import { clientTlsFilesIn } from "../../../../src/base/config/tls.ts";
import { OsFileSystem } from "../../../../src/engine/storage/fs/os-file-system.ts";
import { loadServerTls } from "../../../../src/net/tls.ts";
import { BackupUploadReceiver } from "../../../../src/server/lifecycle/steps/restore-transfer.ts";
import { whileHoldingPort } from "../../../../src/server/lifecycle/steps/new-server.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { newServer } from "../../../server/lifecycle/steps/fake-member.ts";

function run(...args: string[]): string[] {
  return [EXECUTABLE, ...args, "--tls", "server"];
}

longTest("snapshot restore --to sends an archive only when its order is wanted", async () => {
  await using cluster = await Deployment.create({ style: "etcd", tls: true });
  await cluster.start(0);
  await cluster.call(0, "kv/put", { key: btoa("large"), value: btoa("v".repeat(700_000)) });
  const order = `${(await cluster.leader([0])).clusterId}:restore`;
  const agent = cluster.spawn("agent", run("backup", "run", "archive", "--address", cluster.address(0)));
  await waitFor("the archive has a base", async () => (await cluster.status(0)).backupLagMs === 0);
  await agent.stop("SIGTERM");
  const sender = cluster.spawn(
    "sender",
    run("snapshot", "restore", "archive", "--to", cluster.address(0), "--order", order),
  );
  await waitFor("the running member refuses", () => sender.output().includes("belongs to cluster"));
  await cluster.stop([0]);

  const fs = new OsFileSystem();
  const receiver = new BackupUploadReceiver(fs, cluster.directory);
  await receiver.expectBackupForRecoveryOrder(order);
  const files = clientTlsFilesIn(`${cluster.directory}/server`);
  const tls = loadServerTls({ files, allowsPlain: false, onReloadFailed: () => {} }, true);
  await whileHoldingPort(
    { ...newServer(cluster.basePort, 0), tls },
    () => waitFor("the backup", () => receiver.isComplete),
    {
      Restore: (args) => receiver.receive(args).then(() => ({})),
    },
  );
  await using backup = await readBackupFile(fs, receiver.backupPath);
  expect(backup.state.store.keyCount).toBe(1);
  expect((await sender.stop("SIGTERM")).code).toBe(0);
});
