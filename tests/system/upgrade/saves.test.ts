import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";

const programOf = (release: string): string => (release === "0.8" ? earlierRelease("9f757db6") : EXECUTABLE);

for (const [client, frontend, member] of [
  ["0.8", "this build", "this build"],
  ["this build", "0.8", "0.8"],
  ["this build", "this build", "0.8"],
  ["this build", "0.8", "this build"],
] as const)
  longTest(
    `S9: commands and agents of ${client} get snapshots from a member of ${member}, also at a frontend of ${frontend}`,
    async () => {
      await using cluster = await Deployment.create({ program: programOf(frontend) });
      await cluster.bootstrap([0], { peers: [0], program: programOf(member) });
      await cluster.startFrontend("--servers", cluster.address(0));
      await waitFor("the cluster accepts a write", () =>
        cluster.put("k", "v".repeat(600_000)).then(() => true),
      );
      for (const [n, address] of [cluster.address(0), cluster.frontendAddress].entries()) {
        const start = (...args: string[]) =>
          cluster.spawn(`${args[0]}-${n}`, [programOf(client), ...args, "--address", address]);
        const save = start("snapshot", "save", `saved-${n}`);
        await waitFor("the snapshot is saved", () => !save.isRunning);
        expect(save.output()).toMatch(/saved the state at entry \d+ to saved-\d, 60\d{4} bytes/);
        const agent = start("backup", "run", `${cluster.directory}/archive-${n}`);
        await waitFor("the agent stores a base", () => agent.output().includes("base stored"));
        await agent.stop("SIGKILL");
      }
    },
  );
