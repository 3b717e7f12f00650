/** The survivor was down during the last write, which the archive has. The printed commands must keep that write. */
import { expect } from "bun:test";
import { whyUnavailable } from "../../../harness/network-namespaces.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { Terminal } from "../../../system/manual/terminal.ts";
import { needs } from "../../../needs.ts";
import { ALL, Pods } from "./pods.ts";

const { longTest } = needs("network namespaces", whyUnavailable() === null);

const CHOICE = /up to entry \d+\. The archive \S+ reaches entry \d+, so a restore keeps more/;

async function archiveLastWrite(terminal: Terminal, flags: string): Promise<void> {
  await terminal.repeat(`raftkv put key last ${flags}`);
  terminal.start("agent", `raftkv backup run archive ${flags}`);
  await terminal.repeat(`{ raftkv status ${flags} || true; } | grep 'has every write'`);
}

longTest(
  "pods advise the archive that has more than the survivor, and no restore without a backup",
  async () => {
    await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
    await using pods = await Pods.create(terminal, "original");
    const archive = { "raftkv/archive": `${terminal.deployment.directory}/archive` };
    const lose = async (lost: readonly number[]): Promise<void> => {
      await pods.stop(lost);
      for (const n of lost) await terminal.run(`rm -r original/${n}`);
      pods.start(lost);
    };
    pods.set(3, archive);
    pods.start(ALL);
    await pods.settled(ALL);
    await pods.stop([2]);
    await archiveLastWrite(terminal, pods.at(...ALL));
    await lose([0, 1]);
    pods.start([2]);
    for (const n of ALL) await pods.logged(n, CHOICE);
    expect(await terminal.run(`! raftkv check ${pods.at(2)}`)).toMatch(CHOICE);

    await terminal.run(
      await pods.logged(2, /exec kv-backup-0 -n original -- (raftkv backup verify [^"\\]+)/),
    );
    await terminal.run(`${await pods.logged(2, /exec kv-2 -n original -- ([^"\\]+)/)} ${pods.at(2)} >saved`);
    await pods.logged(2, /kubectl delete pvc\/data-kv-2 pod\/kv-2 -n original/);
    await lose([2]);
    pods.set(3, { ...archive, "raftkv/recover": await pods.logged(2, /raftkv\/recover=(\S+:restore)/) });
    const send = await pods.logged(2, /-- (raftkv snapshot restore [^"\\]+)/);
    terminal.start("sender", send.replace("/run/raftkv-tls", "server"));
    await pods.settled(ALL);
    expect(await terminal.repeat(`raftkv get key ${pods.at(2)}`)).toBe("last");

    pods.set(3, { "raftkv/archive": "" });
    await lose(ALL);
    const order = await pods.logged(0, /raftkv\/recover=([^"\\]+)/);
    expect(order).toEndWith(":empty");
    pods.set(3, { "raftkv/recover": order });
    await pods.settled(ALL);
  },
);

longTest.each(["", "--auto-join"])(
  "members with the flags %p advise the archive that has more",
  async (flags) => {
    await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
    const { deployment } = terminal;
    const start = async (names: string, more: string = ""): Promise<void> => {
      for (const name of names) await terminal.enter(`raftkv etcd --name ${name} … ${flags} ${more}`);
    };
    // The terminal has no variables, and --auto-join needs this one.
    const script = `#!/bin/sh\nETCD_CLUSTER_SECRET=${"s".repeat(32)} exec ${EXECUTABLE} "$@"`;
    await terminal.run(`rm bin/raftkv && echo '${script}' >bin/raftkv && chmod +x bin/raftkv`);
    await start("abc");
    await terminal.enter("raftkv check --address 10.0.0.3:2379");
    await deployment.kill([2]);
    await archiveLastWrite(terminal, "--address 10.0.0.1:2379,10.0.0.2:2379");
    await deployment.kill([0, 1]);
    await terminal.run("rm -r a.etcd b.etcd");
    await start(flags ? "abc" : "c");
    await deployment.process(2).readyOrEnded("the advice", () => CHOICE.test(deployment.process(2).output()));
    const advice = await terminal.run("! raftkv check --address 10.0.0.3:2379");
    expect(advice).toMatch(CHOICE);

    await deployment.kill(flags ? ALL : [2]);
    if (advice.includes("stop all members, move their files away")) await terminal.run("mv c.etcd c.old");
    await start("abc", /To restore it instead[^"]*"([^"]+)"/.exec(advice)?.[1]);
    expect(await terminal.repeat("raftkv get key --address 10.0.0.3:2379")).toBe("last");
  },
);
