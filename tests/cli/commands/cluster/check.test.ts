/** Brings real clusters into states that need an operator, and runs the commands that `check` and the members print. */
import { expect } from "bun:test";
import { cp, rm } from "node:fs/promises";
import { requireDefined } from "../../../../src/base/assert.ts";
import type { Problem, ProblemKind } from "../../../../src/health/problems.ts";
import {
  CORRUPT_MARKER_FILE,
  DIVERGED_MARKER_FILE,
  serverPaths,
} from "../../../../src/engine/storage/server-files.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { waitFor } from "../../../harness/waiting.ts";
import { longTest } from "../../../long-test.ts";
import { EXECUTABLE } from "../../../harness/programs.ts";
import { shortenCertificate } from "../../../harness/issued-certificates.ts";

const ALL = [0, 1, 2];

/** Returns the words that a shell makes of the quoted command that begins with `start`. */
function printed(text: string | undefined, start: string): readonly string[] {
  const command = requireDefined(
    new RegExp(`"(${start}[^"]*)"`).exec(text ?? "")?.[1],
    `${start} is in: ${text}`,
  );
  const { stdout } = Bun.spawnSync(["sh", "-c", `printf '%s\\n' ${command}`]);
  return stdout.toString().trimEnd().split("\n");
}

class Operator {
  readonly #cluster: Deployment;
  readonly #flags: readonly string[];

  constructor(cluster: Deployment, ...flags: readonly string[]) {
    this.#cluster = cluster;
    this.#flags = flags;
  }

  /** Resolves to the output of a command, which is repeated until it succeeds. */
  run(...args: readonly string[]): Promise<string> {
    return waitFor(args.join(" "), async () => {
      const { code, stdout, stderr } = await this.#cluster.run(...args, ...this.#flags);
      if (code !== 0) throw new Error(stdout + stderr);
      return stdout.trim() || "done";
    });
  }

  async runPrinted(text: string | undefined, command: string): Promise<string> {
    const outcome = await this.#cluster.run(...printed(text, `raftkv ${command}`).slice(1));
    expect(outcome).toMatchObject({ code: 0 });
    return outcome.stdout;
  }

  /** Resolves to the text of a problem, as soon as `check` reports it. */
  finds(kind: ProblemKind, part: string = ""): Promise<string> {
    return waitFor(`check reports ${kind}`, async () => {
      const problems = await this.#problems();
      const found = problems.find((each) => each.kind === kind && each.text.includes(part));
      return requireDefined(found, JSON.stringify(problems)).text;
    });
  }

  async findsNothing(): Promise<void> {
    await waitFor("check passes", async () => {
      // The disk is the machine's.
      const problems = (await this.#problems()).filter(({ kind }) => kind !== "diskSlow");
      if (problems.length > 0) throw new Error(JSON.stringify(problems));
      return true;
    });
  }

  async #problems(): Promise<readonly Problem[]> {
    return JSON.parse((await this.#cluster.run("check", "--json", ...this.#flags)).stdout).problems;
  }
}

async function loseDisks(cluster: Deployment, ids: readonly number[]): Promise<void> {
  await cluster.kill(ids);
  for (const id of ids) {
    const { stateDir, stateFile, directory } = serverPaths(cluster.dataDirectory(id), id);
    for (const path of cluster.options.style === "etcd" ? [stateDir] : [stateFile, directory])
      await rm(path, { recursive: true });
  }
}

async function bootstrapped(cluster: Deployment, asked: readonly number[], peers = ALL): Promise<Operator> {
  await cluster.bootstrap(peers);
  const operator = new Operator(cluster, "--address", asked.map((id) => cluster.clientAddress(id)).join());
  await operator.run("put", "key", "kept");
  await operator.findsNothing();
  return operator;
}

for (const style of ["native", "etcd"] as const) {
  longTest(`with ${style} flags, the printed flags recover from one lost disk, and from two`, async () => {
    await using cluster = await Deployment.create({ style });
    const operator = await bootstrapped(cluster, [2]);
    const [rejoin, usual] = style === "etcd" ? ["--auto-rejoin", { peers: ALL }] : ["--rejoin", {}];
    const refusal = async (): Promise<string> => (await cluster.launch(0, { peers: ALL }).ended).output;
    await loseDisks(cluster, [0]);
    const flags = printed(await operator.finds("unreachable", rejoin), rejoin);
    expect(printed(await refusal(), rejoin)).toEqual(flags);
    await cluster.start(0, { ...usual, flags });
    await operator.findsNothing();

    await loseDisks(cluster, [0, 1]);
    const advice = await operator.finds("noMajority", "start server 2");
    expect(await operator.finds("unreachable")).not.toContain("rejoin");
    const refused = await refusal();
    expect(refused).not.toContain("rejoin");
    expect(printed(refused, "--force")).toEqual(printed(advice, "--force"));
    const waiting = cluster.launch(1, { peers: ALL });
    await waitFor("the waiting member names the force", () =>
      waiting.output().includes("--force-new-cluster"),
    );
    await operator.finds("unreachable", "runs, but does not serve");
    await cluster.stop([1, 2]);
    await cluster.start(2, { peers: ALL, flags: printed(advice, "--force") });
    await operator.findsNothing();
    expect(await operator.run("get", "key")).toBe("kept");
  });
}

longTest("under a frontend with TLS, the printed commands start, replace and force", async () => {
  await using cluster = await Deployment.create({ tls: true });
  await cluster.startFrontend();
  await cluster.startRaft(3);
  await cp(`${cluster.directory}/root`, `${cluster.directory}/root's files`, { recursive: true });
  const operator = new Operator(cluster, "--tls", "root's files");
  await operator.run("put", "key", "kept");
  await cluster.stop([1]);
  await operator.runPrinted(await operator.finds("unreachable", "Server 1"), "start-server");
  await loseDisks(cluster, [1]);
  await operator.runPrinted(await operator.finds("unreachable", "replace 1"), "replace");
  await operator.findsNothing();
  await loseDisks(cluster, [0, 1]);
  const advice = await operator.finds("noMajority", "stop the frontend");
  await cluster.stopFrontend("SIGTERM");
  await cluster.startFrontend(...printed(advice, "--start"));
  expect(await operator.run("get", "key")).toBe("kept");
});

longTest("with two of five disks lost, replace would fail, and the printed commands work", async () => {
  await using cluster = await Deployment.create();
  await cluster.startFrontend();
  await cluster.startRaft(5);
  const operator = new Operator(cluster);
  await loseDisks(cluster, [3, 4]);
  await operator.run("put", "key", "kept");
  const advice = await operator.finds("unreachable", "member remove 3");
  await operator.runPrinted(advice, "member remove");
  await operator.runPrinted(advice, "start-server");
  await operator.runPrinted(await operator.finds("unreachable", "replace 4"), "replace");
  await operator.findsNothing();
});

longTest("a learner beside one voter cannot rejoin, and the printed commands add it again", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const operator = await bootstrapped(cluster, [0], [0]);
  const added = await operator.run("member", "add", "m1", "--learner", "--peer-urls", cluster.peerUrl(1));
  const unstarted = await operator.finds("unreachable", "has never started");
  await cluster.start(1, { peers: [0, 1], flags: printed(unstarted, "--initial") });
  await loseDisks(cluster, [1]);
  const { output } = await cluster.launch(1, { flags: added.split(" ") }).ended;
  await operator.runPrinted(output, "member remove");
  await cluster.start(1, { flags: (await operator.runPrinted(output, "member add")).trim().split(" ") });
  await operator.findsNothing();
  expect((await cluster.status(0)).members.map(({ voter }) => voter)).toEqual([true, false]);
});

longTest("a member with the alarm CORRUPT prints how to save and replace it", async () => {
  await using cluster = await Deployment.create();
  const operator = await bootstrapped(cluster, [2]);
  const { directory } = serverPaths(cluster.stateDirectory, 0);
  await cluster.stop([0]);
  await Bun.write(`${directory}/${CORRUPT_MARKER_FILE}`, "");
  const flags = printed((await cluster.launch(0).ended).output, "--rejoin");
  await rm(`${directory}/${CORRUPT_MARKER_FILE}`);
  await Bun.write(`${directory}/${DIVERGED_MARKER_FILE}`, "");
  const { output } = await cluster.launch(0).ended;
  for (const tool of ["mkdir", "mv"]) expect(Bun.spawnSync([...printed(output, tool)]).exitCode).toBe(0);
  await operator.runPrinted(output, "snapshot save");
  expect(printed(output, "--rejoin")).toEqual(flags);
  await cluster.start(0, { flags });
  await operator.findsNothing();
});

longTest("an address that serves a second cluster fails the check, from either side", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const operator = await bootstrapped(cluster, ALL);
  await loseDisks(cluster, [0]);
  // A cluster of one that was only bootstrapped would return to the others by itself.
  await cluster.stop([1, 2]);
  for (const flags of [[], ["--force-new-cluster"]]) {
    await cluster.start(0, { flags });
    await cluster.stop([0]);
  }
  await Promise.all(ALL.map((n) => cluster.start(n)));
  await operator.runPrinted(await operator.finds("otherCluster", "see different data"), "snapshot save");
  const claim = await new Operator(cluster, "--address", cluster.clientAddress(0)).finds("otherCluster");
  const advice = await new Operator(cluster, ...printed(claim, "raftkv check").slice(2)).finds(
    "unreachable",
    "--auto-rejoin",
  );
  expect(advice).toContain("answers there");
  await loseDisks(cluster, [0]);
  await cluster.start(0, { flags: printed(advice, "--auto-rejoin") });
  await operator.findsNothing();
});

longTest("a restore that a rejoin undoes is reported until a restart", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const operator = await bootstrapped(cluster, [2]);
  await operator.run("snapshot", "save", "backup");
  await loseDisks(cluster, [0]);
  await cluster.start(0, { peers: ALL, flags: ["--auto-rejoin", "--restore=backup"] });
  await operator.runPrinted(await operator.finds("restoreUndone"), "snapshot save");
  expect(await operator.run("events")).toContain("nothing was restored");
  await cluster.stop([0]);
  await cluster.start(0, { peers: ALL });
  await operator.findsNothing();
});

longTest("repeated crashes are reported until a clean restart", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const operator = await bootstrapped(cluster, [0], [0]);
  const journal = `${serverPaths(cluster.dataDirectory(0), 0).directory}/events.jsonl`;
  for (let starts = 1; starts <= 4; starts++) {
    await waitFor("the start is saved", async () => {
      const text = await Bun.file(journal).text();
      return text.split('"started"').length > starts && text.split('"crashed"').length >= starts;
    });
    await cluster.kill([0]);
    await cluster.start(0);
  }
  expect(await operator.runPrinted(await operator.finds("crashing", "4 times"), "events")).toContain(
    "crashed",
  );
  await cluster.stop([0]);
  await cluster.start(0);
  await operator.findsNothing();
});

longTest("K7: an emptied cluster fails the check until it is restored, or the loss is accepted", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  const operator = await bootstrapped(cluster, [0], [0]);
  const command = [EXECUTABLE, "backup", "run", "the archive", "--address", cluster.clientAddress(0)];
  const startAgent = async (): Promise<void> => {
    const agent = cluster.spawn("agent", command);
    await waitFor("a proof", () => agent.output().includes("the archive is proven"));
  };
  await startAgent();
  await loseDisks(cluster, [0]);
  await cluster.start(0);
  await operator.finds("clusterEmptied");
  await cluster.process("agent").stop("SIGTERM");
  await cluster.stop([0]);
  await cluster.start(0);
  await startAgent();
  const advice = await operator.finds("clusterEmptied");
  await operator.runPrinted(advice, "backup forget");
  await cluster.stop([0]);
  await cluster.start(0);
  // This is reported only without "clusterEmptied".
  await operator.finds("backupAmbiguous");

  const restore = [EXECUTABLE, ...printed(advice, "raftkv snapshot restore").slice(1)];
  expect(await cluster.spawn("restore", restore).ended).toMatchObject({ code: 0 });
  await loseDisks(cluster, [0]);
  await cluster.start(0, { flags: printed(advice, "--restore") });
  expect(await operator.run("get", "key")).toBe("kept");
  await waitFor("the agent reports", async () => (await operator.run("status")).includes("has every write"));
  await operator.findsNothing();
});

longTest(
  "a damaged member that waits alone prints its force, and one that is left behind its backup",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    const operator = await bootstrapped(cluster, [0]);
    await cluster.stop(ALL);
    await Bun.write(serverPaths(cluster.dataDirectory(0), 0).stateFile, "destroyed");
    const damaged = cluster.launch(0, { peers: ALL });
    await waitFor("the member waits", () => damaged.output().includes("As a last resort"));
    const advice = damaged.output().replaceAll(String.raw`\"`, '"');
    await cluster.stop([0]);
    const run = (start: string) =>
      cluster.spawn("tool", [EXECUTABLE, ...printed(advice, start).slice(1)]).ended;
    expect((await run("raftkv inspect")).output).toContain("as a survivor");
    await run("raftkv salvage");
    expect(await Bun.file(`${cluster.directory}/salvaged.jsonl`).text()).toContain("kept");
    await cluster.start(0, { peers: ALL, flags: printed(advice, "--force") });
    expect(await operator.run("get", "key")).toBe("kept");
    const { output } = await cluster.launch(1, { peers: ALL }).ended;
    await operator.runPrinted(output.replaceAll(String.raw`\"`, '"'), "snapshot save");
  },
);

longTest("check warns of a frontend's own certificate, until it is renewed", async () => {
  await using cluster = await Deployment.create();
  const issue = async (days: number): Promise<void> => {
    const command = [EXECUTABLE, "cert", "server", "localhost", `--out=for-${days}`, `--days=${days}`];
    expect(await cluster.spawn("cert", command).ended).toMatchObject({ code: 0 });
    await cp(`${cluster.directory}/for-${days}`, `${cluster.directory}/used`, { recursive: true });
  };
  await issue(10);
  await shortenCertificate(`${cluster.directory}/ca`, `${cluster.directory}/used`, "raftkv-member", [
    "localhost",
    "127.0.0.1",
    "::1",
  ]);
  cluster.launchFrontend("--start=1", "--tls=used");
  const operator = new Operator(cluster, "--tls=used");
  expect(await operator.finds("certificateExpires", `The frontend at ${cluster.frontendAddress}`)).toMatch(
    /expires within [23] hours. Replace .*tls\.crt/,
  );
  await issue(1);
  await waitFor("the warning ends", async () => {
    const { stdout } = await cluster.run("check", "--tls=used");
    return stdout.includes("backup:") && !stdout.includes("The frontend at");
  });
});
