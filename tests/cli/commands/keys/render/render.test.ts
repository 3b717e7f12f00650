/** `raftkv render` with a real member. */
import { expect } from "bun:test";
import { chmod, chown, lstat, mkdtemp, readdir, stat, symlink, utimes } from "node:fs/promises";
import { connect } from "../../../../../src/client/sdk/index.ts";
import { listProcesses } from "../../../../../src/cli/commands/keys/lock/process-table.ts";
import { Deployment } from "../../../../harness/deployment.ts";
import { EXECUTABLE } from "../../../../harness/programs.ts";
import { waitFor } from "../../../../harness/waiting.ts";
import { longTest } from "../../../../long-test.ts";

async function start(template: string | Buffer = '{{ "/a/x" | key }}') {
  const cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
  const kv = await connect({ endpoints: cluster.clientAddress(0), timeoutMs: 60_000 });
  const directory = await mkdtemp(`${cluster.directory}/it's `);
  const file = `${directory}/out.conf`;
  await Bun.write(`${cluster.directory}/template`, template);
  const words = (to: string) => [
    "render",
    "template",
    to,
    "--prefix",
    "/a/,/b/",
    "--address",
    cluster.clientAddress(0),
  ];
  return {
    cluster,
    kv,
    directory,
    file,
    text: () => Bun.file(file).text(),
    renderTo: (to: string) => cluster.run(...words(to)),
    render: (...flags: string[]) => cluster.run(...words(file), ...flags),
    watch: (...flags: string[]) => cluster.spawn("render", [EXECUTABLE, ...words(file), "--watch", ...flags]),
    async [Symbol.asyncDispose]() {
      await kv.close();
      await cluster.close();
    },
  };
}

longTest("the file is replaced only by a checked one, and keeps its link, owner and mode", async () => {
  await using it = await start();
  expect(await it.render()).toMatchObject({
    code: 6,
    stderr: expect.stringContaining('"/a/x" does not exist'),
  });
  await it.kv.put("/a/x", "good");
  await symlink("real", it.file);
  expect((await it.render("--check", "grep -q good")).code).toBe(0);
  expect((await stat(it.file)).mode & 0o777).toBe(0o600);
  const owner = process.getuid?.() === 0 ? { uid: 123, gid: 456 } : await stat(it.file);
  await chown(it.file, owner.uid, owner.gid);
  await chmod(it.file, 0o664);

  await it.kv.put("/a/x", "bad");
  const refused = await it.render("--check", 'cat "$1" | grep -q good', "--reload", "echo reloading");
  expect(refused).toMatchObject({ code: 6, stderr: expect.stringContaining("stays as it is") });
  expect(await it.text()).toBe("good");
  expect(await it.render("--reload", "echo reloading")).toMatchObject({ code: 0, stderr: "reloading\n" });
  expect(await it.render("--reload", "echo reloading")).toMatchObject({ code: 0, stderr: "" });
  expect(await it.text()).toBe("bad");
  expect(await stat(it.file)).toMatchObject({ uid: owner.uid, gid: owner.gid, mode: 0o100664 });
  expect((await lstat(it.file)).isSymbolicLink()).toBe(true);
  expect((await readdir(it.directory)).toSorted()).toEqual(["out.conf", "real"]);
});

longTest("a reload that has begun is finished before the command stops", async () => {
  await using it = await start();
  await it.kv.put("/a/x", "1");
  const render = it.watch("--reload", "kill $PPID; sleep 0.3; echo finished");
  expect(await render.ended).toMatchObject({ code: 0, output: expect.stringContaining("finished") });
});

longTest("the next command repeats a reload that has failed", async () => {
  await using it = await start();
  await it.kv.put("/a/x", "1");
  expect(await it.render("--reload", "false")).toMatchObject({
    code: 6,
    stderr: expect.stringContaining("not reloaded"),
  });
  const { stdout } = await it.render("--reload", "true", "--json");
  expect(JSON.parse(stdout)).toMatchObject({ changed: false, reloaded: true });
});

longTest("a template in UTF-16 renders, and neither it nor a device is replaced", async () => {
  await using it = await start(Buffer.from('\ufeffé{{ "/a/x" | key }}', "utf16le"));
  await it.kv.put("/a/x", "1");
  expect(await it.renderTo("-")).toMatchObject({ code: 0, stdout: "é1" });
  expect((await it.renderTo("./template")).stderr).toContain("FILE is the template");
  expect((await it.renderTo(it.directory)).stderr).toContain("not a regular file");
  for (const bytes of [Buffer.from("é", "latin1"), Buffer.from("{{ 1 }}", "utf16le")]) {
    await Bun.write(`${it.cluster.directory}/template`, bytes);
    expect((await it.renderTo("-")).stderr).toContain("not text in UTF-8");
  }
});

longTest(
  "--watch never writes half of a transaction across two prefixes, nor the same result twice",
  async () => {
    await using it = await start('{{ "/a/x" | key }} {{ "/b/x" | key }}\n');
    const write = (n: number) =>
      it.cluster.call(0, "kv/txn", {
        // The large value makes the second prefix's half arrive later.
        success: Object.entries({ "/a/x": `${n}`, "/b/x": `${n}`, "/b/large": "x".repeat(300_000) }).map(
          ([key, value]) => ({ request_put: { key: btoa(key), value: btoa(value) } }),
        ),
      });
    const seen = async () => (await Bun.file(`${it.cluster.directory}/seen`).text()).trimEnd().split("\n");
    await write(0);
    it.watch("--reload", 'cat "$1" >> seen');
    let n = 0;
    await waitFor("30 files are written", async () => {
      for (let round = 0; round < 5; round++) await Promise.all([write(++n), it.kv.put("/a/unused", `${n}`)]);
      return (await seen()).length > 30;
    });
    await waitFor("the last change", async () => (await seen()).at(-1) === `${n} ${n}`);
    const lines = await seen();
    expect(lines.filter((line) => !/^(\d+) \1$/.test(line))).toEqual([]);
    expect(new Set(lines).size).toBe(lines.length);
  },
);

longTest("--watch outlasts an outage at its start and later, and a missing key", async () => {
  await using it = await start();
  await it.kv.put("/a/x", "1");
  await it.cluster.kill([0]);
  const render = it.watch();
  const says = (text: string, times = 1) => waitFor(text, () => render.output().split(text).length > times);
  await says("the cluster does not answer");
  await it.cluster.start(0);
  await says("up to date again");
  await it.kv.delete("/a/x");
  await says('"/a/x" does not exist');
  await it.cluster.kill([0]);
  await says("the cluster does not answer", 2);
  expect(await it.text()).toBe("1");
  await it.cluster.start(0);
  await waitFor("the put", () => it.kv.put("/a/x", "2"));
  await waitFor("the new file", async () => (await it.text()) === "2");
  expect((await render.stop("SIGTERM")).code).toBe(0);
});

longTest("a check that could pass without the new file is refused", async () => {
  await using it = await start();
  await it.kv.put("/a/x", "bad");
  await Bun.write(it.file, "good");
  for (const [check, code] of [
    ["true && echo ok", 2],
    ["cat | tee log", 2],
    [`awk '$1 != "good" { exit 1 }'`, 6],
    ['grep -q good "$1" || exit 1', 6],
  ] as const) {
    expect({ check, code: (await it.render("--check", check)).code }).toEqual({ check, code });
    expect(await it.text()).toBe("good");
  }
});

longTest("the draft of a killed command is removed when no check can use it any more", async () => {
  await using it = await start();
  await it.kv.put("/a/x", "1");
  await it.render("--check", 'kill -9 $PPID; cat "$1"');
  const [draft = ""] = await readdir(it.directory);
  await it.render();
  expect((await readdir(it.directory)).toSorted()).toEqual([draft, "out.conf"]);
  await Bun.write(`${it.directory}/.20270109.out.conf`, "a copy that the user has made");
  for (const name of await readdir(it.directory)) await utimes(`${it.directory}/${name}`, 0, 0);
  await it.render();
  expect((await readdir(it.directory)).toSorted()).toEqual([".20270109.out.conf", "out.conf"]);
});

longTest("an interrupted check leaves no process", async () => {
  await using it = await start();
  await it.kv.put("/a/x", "1");
  const render = it.watch("--check", `sh -c 'echo $$ > pid; exec sleep 100' >/dev/null 2>&1; cat "$1"`);
  const pid = async () => Number(await Bun.file(`${it.cluster.directory}/pid`).text());
  await waitFor("the check runs", async () => (await pid()) > 0);
  const sleeper = await pid();
  await render.stop("SIGTERM");
  await waitFor("the check has ended", () => listProcesses().every((each) => each.pid !== sleeper));
});

longTest("--watch waits for the cluster also with several addresses, and with a login", async () => {
  await using it = await start();
  await it.kv.put("/a/x", "1");
  await it.cluster.kill([0]);
  const renders = [it.watch("--address", it.cluster.clientAddress(1)), it.watch("--user", "app:secret")];
  for (const render of renders)
    await waitFor("the warning", () => render.output().includes("warning: the cluster does not answer"));
  await it.cluster.start(0);
  await waitFor("the put", () => it.kv.put("/a/x", "2"));
  await waitFor("the file", async () => (await it.text()) === "2");
  for (const render of renders) await waitFor("it runs", () => render.output().includes("answers again"));
});

longTest("--watch says why it cannot connect", async () => {
  await using it = await start();
  await it.cluster.kill([0]);
  const render = it.watch();
  await waitFor("the address is named", () => render.output().includes(it.cluster.clientAddress(0)));
});

longTest("an empty template, or swapped arguments, replace no file", async () => {
  for (const template of ["", "port 80;\n"]) {
    await using it = await start(template);
    await Bun.write(it.file, 'port {{ "/a/x" | key }};\n');
    expect(await it.render()).toMatchObject({ code: 6, stderr: expect.stringContaining("uses no key") });
    expect(await it.text()).toBe('port {{ "/a/x" | key }};\n');
  }
});
