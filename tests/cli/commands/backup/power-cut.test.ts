import { $ } from "bun";
import { expect } from "bun:test";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";

const VALUE = btoa("v".repeat(100_000));
const PUTS = 60;
/** Longer than replaced files stay for a copy of the directory. No condition shows that a member does not delete a file. */
const AGENT_DELAY_MS = 15_000;

longTest.each([[[0]], [[0, 1, 2]]])(
  "K2: the archive has no gap if the members %j are killed with their agent, which returns 15 s after them",
  async (ids) => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const address = ["--address", ids.map((id) => cluster.clientAddress(id)).join()];
    const agentCommand = [EXECUTABLE, "backup", "run", "archive", ...address];
    const untilArchived = (): Promise<string> =>
      waitFor("the archive is up to date", async () => {
        const { stdout } = await cluster.run("check", ...address);
        return /has every write|up to date/.test(stdout) && stdout;
      });
    await cluster.bootstrap(ids);
    const agent = cluster.spawn("agent", agentCommand);
    await untilArchived();
    for (let n = 0; n < PUTS; n++) await cluster.call(0, "kv/put", { key: btoa(`key${n}`), value: VALUE });
    // The last writes are not uploaded yet.
    await Promise.all([agent.stop("SIGKILL"), cluster.kill(ids)]);

    await cluster.bootstrap(ids);
    await Bun.sleep(AGENT_DELAY_MS);
    cluster.spawn("agent", agentCommand);
    const output = await untilArchived();
    const { clusters } = await $`${EXECUTABLE} backup verify archive --json`
      .cwd(cluster.directory)
      .nothrow()
      .json();
    expect(clusters).toMatchObject([
      { gaps: [], problems: [], restorable: [{ to: { revision: PUTS + 1 } }] },
    ]);
    expect(output).toContain("has every write");
  },
);
