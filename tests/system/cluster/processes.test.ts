/** How real server processes start and end in unusual situations. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { rm } from "node:fs/promises";
import { Deployment } from "../../harness/deployment.ts";
import { hasEnded, sendSignal } from "../../harness/processes.ts";
import { PATIENT } from "../../harness/settings.ts";
import { waitFor } from "../../harness/waiting.ts";

let cluster: Deployment;

beforeEach(async () => {
  cluster = await Deployment.create({ settings: PATIENT });
  await cluster.startFrontend();
});

afterEach(() => cluster.close());

test("F4: SIGTERM to the frontend during StartRaft also ends the servers that were just started", async () => {
  const starting = cluster.frontend.call("StartRaft", { arg: 5 }, 30_000).catch(() => null);
  await waitFor("a server runs", () => cluster.pids(0).length === 1);
  expect(await cluster.stopFrontend("SIGTERM")).toBe(0);
  await starting;
  expect([0, 1, 2, 3, 4].flatMap((id) => cluster.pids(id))).toEqual([]);
});

test("F4: SIGTERM and SIGHUP at the same moment, as at a logout, end the frontend and its servers", async () => {
  await cluster.startRaft(1);
  const frontend = cluster.process("frontend");
  for (const signal of ["SIGSTOP", "SIGTERM", "SIGHUP", "SIGCONT"] as const)
    sendSignal([frontend.pid], signal);
  expect([(await frontend.ended).code, cluster.pids(0)]).toEqual([0, []]);
});

test("a later signal ends a process that is still stopping", async () => {
  await cluster.startRaft(1);
  const frontend = cluster.process("frontend");
  // The frontend waits for its servers to end, and a stopped one does not.
  const servers = cluster.pids(0);
  sendSignal(servers, "SIGSTOP");
  await waitFor("a repeated SIGTERM ends the process", () => {
    sendSignal([frontend.pid], "SIGTERM");
    return hasEnded(frontend.pid);
  });
  sendSignal(servers, "SIGKILL");
  expect((await frontend.ended).code).toBe(143);
});

test("F1, P10: a server started by hand replaces a killed one, and keeps other processes off its files", async () => {
  await cluster.startRaft(1);
  await cluster.put("k", "v");
  await cluster.kill([0]);
  expect(await cluster.tryStart(0)).toBeNull();
  const pids = cluster.pids(0);
  expect((await cluster.startServer(0)).error).toBe("");
  expect(cluster.pids(0)).toEqual(pids);
  expect(await cluster.get("k")).toBe("v");

  const { code, output } = await cluster.launch(0).ended;
  expect([code, output]).toEqual([1, expect.stringContaining("another process")]);
});

test("P5: a server whose files are deleted acknowledges no more writes, ends, and names what is gone", async () => {
  const server = cluster.launch(0, { peers: [0] });
  await waitFor("a write succeeds", async () => (await cluster.putOn(0, "k", "1")).success);
  await rm(cluster.stateDirectory, { recursive: true });
  // A server may not notice for 5 ms.
  await Bun.sleep(10);
  const reply = await cluster.putOn(0, "k", "2").catch(() => ({ success: false }));
  expect(reply.success).toBeFalse();
  const { code, output } = await server.ended;
  expect(code).not.toBe(0);
  // The check of the directories (P16) and the sync of the log race to notice it.
  expect(output).toMatch(/raft_state(\/server_0(\/log-0000000000000001\.bin)?)? was deleted/);
});
