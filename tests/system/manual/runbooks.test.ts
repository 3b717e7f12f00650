/** Causes each failure, enters the manual's commands for it, and checks the data of every member. */
import { expect } from "bun:test";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { needs } from "../../needs.ts";
import { MEMBERS, Terminal } from "./terminal.ts";

const { longTest } = needs("network namespaces", whyUnavailable() === null);

const BUMP = 1_000_000_000;

/** The client addresses of the members: on three machines, there with etcd's flags, and under a frontend. */
const MACHINES = ["10.0.0.1:9001", "10.0.0.2:9001", "10.0.0.3:9001"] as const;
const ETCD = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"] as const;
const LOCAL = ["localhost:9001", "localhost:9002", "localhost:9003"] as const;

type Addresses = typeof MACHINES | typeof ETCD | typeof LOCAL;

/** Starts three members and writes keys. Resolves to the keys with their revisions, when every member has them. */
async function startWithData(terminal: Terminal, addresses: Addresses): Promise<string> {
  if (addresses === LOCAL) await terminal.enter("raftkv --start 3");
  else if (addresses === MACHINES) await terminal.follow("deploying.md", "On several machines");
  else for (const name of MEMBERS) await terminal.enter(`raftkv etcd --name ${name} …`);
  await terminal.enter(`raftkv check --address ${addresses[0]}`);
  for (const [n, address] of addresses.entries())
    await terminal.run(`raftkv put key${n} value${n} --address ${address}`);
  const data = await terminal.run(`raftkv list --json --address ${addresses[0]}`);
  expect(data).toMatch(/value0.*value1.*value2/s);
  await expectData(terminal, addresses, data);
  return data;
}

async function expectData(terminal: Terminal, addresses: Addresses, data: string): Promise<void> {
  for (const address of addresses)
    expect(await terminal.repeat(`raftkv list --json --address ${address}`)).toBe(data);
}

/** Checks the data, and that members 1 and 2 commit a write without member 0. Resolves to the revision of that write. */
async function expectRecovered(terminal: Terminal, addresses: Addresses, data: string): Promise<number> {
  await expectData(terminal, addresses, data);
  await terminal.enter(`raftkv check --address ${addresses[0]}`);
  await terminal.deployment.stop([0]);
  await terminal.repeat(`raftkv put after recovery --address ${addresses[2]}`);
  const reply = await terminal.repeat(`raftkv list after --json --address ${addresses[1]}`);
  return (JSON.parse(reply) as { readonly revision: number }).revision;
}

longTest("the runbook for a lost disk brings the member back with all keys", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, MACHINES);
  await terminal.deployment.kill([2]);
  await terminal.runOn(2, "rm -r raft_state/*");
  await terminal.follow("recovery.md", "A lost or damaged disk");
  expect(await expectRecovered(terminal, MACHINES, data)).toBeLessThan(BUMP);
});

longTest("the runbook for a lost majority gives three members the survivor's keys", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  await startWithData(terminal, MACHINES);
  const agent = terminal.start("agent", `raftkv backup run ARCHIVE --address ${MACHINES.join()}`);
  await terminal.repeat("raftkv backup verify ARCHIVE");
  await agent.stop("SIGTERM");
  // The runbook forces the survivor only if it is ahead of the archive.
  await terminal.run(`raftkv put not archived --address ${MACHINES[0]}`);
  const data = await terminal.run(`raftkv list --json --address ${MACHINES[0]}`);
  await terminal.deployment.kill([1, 2]);
  for (const n of [1, 2]) await terminal.runOn(n, "rm -r raft_state");
  await terminal.deployment.stop([0]);
  await terminal.follow("recovery.md", "A lost majority");
  terminal.start("agent", `raftkv backup run ARCHIVE --address ${MACHINES.join()}`);
  expect(await expectRecovered(terminal, MACHINES, data)).toBeGreaterThan(BUMP);
});

longTest("the runbook for a restore gives three members the keys of the snapshot", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, MACHINES);
  await terminal.follow("backup.md", "Saving a snapshot");
  await terminal.run(`raftkv put key0 wrong --address ${MACHINES[0]}`);
  await terminal.deployment.stop([0, 1, 2]);
  await terminal.follow("recovery.md", "Restoring");
  expect(await expectRecovered(terminal, MACHINES, data)).toBeGreaterThan(BUMP);
});

longTest("the runbook for a lost disk works with etcd's flags", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, ETCD);
  await terminal.deployment.kill([2]);
  await terminal.run("rm -r c.etcd/*");
  await terminal.follow("moving-from-etcd.md", "Rejoining after a lost disk");
  expect(await expectRecovered(terminal, ETCD, data)).toBeLessThan(BUMP);
});

longTest("the runbook for a lost majority works with etcd's flags", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, ETCD);
  await terminal.deployment.kill([1, 2]);
  await terminal.run("rm -r b.etcd c.etcd");
  await terminal.deployment.stop([0]);
  await terminal.follow("moving-from-etcd.md", "Forcing a new cluster");
  expect(await expectRecovered(terminal, ETCD, data)).toBeGreaterThan(BUMP);
});

longTest("the runbook for a restore works with etcd's flags", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, ETCD);
  await terminal.run(`raftkv snapshot save backup --address ${ETCD[0]}`);
  await terminal.run(`raftkv put key0 wrong --address ${ETCD[0]}`);
  await terminal.deployment.stop([0, 1, 2]);
  await terminal.follow("moving-from-etcd.md", "Restoring a backup");
  expect(await expectRecovered(terminal, ETCD, data)).toBeGreaterThan(BUMP);
});

longTest("the runbook for a lost disk works under a frontend", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, LOCAL);
  await terminal.deployment.kill([2]);
  await terminal.run("rm -r raft_state/server_2*");
  await terminal.follow("recovery.md", "Replacing a member of a frontend");
  expect(await expectRecovered(terminal, LOCAL, data)).toBeLessThan(BUMP);
});

longTest("the runbook for a lost majority works under a frontend", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, LOCAL);
  await terminal.deployment.stopFrontend("SIGTERM");
  await terminal.run("rm -r raft_state/server_[01]*");
  await terminal.follow("recovery.md", "Forcing the cluster of a frontend");
  expect(await expectRecovered(terminal, LOCAL, data)).toBeGreaterThan(BUMP);
});

longTest("the runbook for a restore works under a frontend", async () => {
  await using terminal = await Terminal.open({ raftkv: EXECUTABLE });
  const data = await startWithData(terminal, LOCAL);
  await terminal.run("raftkv snapshot save backup && raftkv put key0 wrong");
  await terminal.deployment.stopFrontend("SIGTERM");
  await terminal.follow("recovery.md", "Restoring the cluster of a frontend");
  expect(await expectRecovered(terminal, LOCAL, data)).toBeGreaterThan(BUMP);
});
