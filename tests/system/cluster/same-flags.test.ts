/** Members that all have one command line, and the settings of containers. */
import { expect } from "bun:test";
import { chmodSync, mkdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { $ } from "bun";
import { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import type { LoggedProcess } from "../../harness/processes.ts";
import { realEtcd } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

const HAS_NAMESPACES = whyUnavailable() === null;
const KEY = { key: btoa("k") };
const PASSWORD = "pass wörd";
const WITH_PASSWORD = { prefix: ["env", `ETCD_ROOT_PASSWORD=${PASSWORD}`] };

function logged(member: LoggedProcess, text: string): Promise<boolean> {
  return waitFor(text, () => member.output().includes(text));
}

async function asRoot(cluster: Deployment, n: number, command: string): Promise<string> {
  const login = ["--address", cluster.clientAddress(n), `--user=root:${PASSWORD}`];
  const { code, stdout, stderr } = await cluster.run(...command.split(" "), ...login);
  if (code !== 0) throw new Error(stderr);
  return stdout.trim();
}

/** Only the data directory differs, because the machines share their files. */
function sameFlags(cluster: Deployment, n: number, flags: readonly string[], secret = "s"): LaunchOptions {
  const clients = `--listen-client-urls=http://0.0.0.0:${new URL(cluster.clientUrl(0)).port}`;
  return {
    isBare: true,
    prefix: [...WITH_PASSWORD.prefix, `ETCD_CLUSTER_SECRET=${secret.repeat(32)}`],
    flags: [...flags, clients, "--insecure", `--data-dir=${cluster.dataDirectory(n)}`],
  };
}

longTest("B11: a new cluster with a password for root serves no client without a login", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await Bun.write(`${cluster.directory}/password`, `${PASSWORD}\n`);
  const prefix = ["env", "ETCD_ROOT_PASSWORD_FILE=password", `ETCD_ROOT_PASWORD=${PASSWORD}`];
  const member = cluster.launch(0, { prefix });
  const answer = await waitFor("a put is answered", async () => {
    const outcome = await cluster.call(0, "kv/put", KEY).then(() => "written", String);
    return /written|user name is empty/.exec(outcome)?.[0];
  });
  expect(answer).toBe("user name is empty");
  expect(await asRoot(cluster, 0, "put k v")).toBe("OK");
  expect(member.output()).toContain('"variables":["ETCD_ROOT_PASWORD"]');
  expect(member.output()).not.toContain(PASSWORD);
});

longTest("the password changes no cluster that has data, or whose authentication was disabled", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await Promise.all([cluster.start(0), cluster.start(1, WITH_PASSWORD)]);
  await cluster.call(0, "kv/put", KEY);
  await asRoot(cluster, 1, "auth disable");
  await cluster.stop([0, 1]);
  for (const n of [0, 1]) {
    expect((await cluster.start(n, WITH_PASSWORD)).output()).toContain("clients need no login");
    await cluster.call(n, "kv/put", KEY);
  }
  await cluster.stop([0]);
  expect((await cluster.start(0, { flags: ["--root-password-file=gone"] })).output()).toContain(
    "cannot read",
  );
});

longTest("B11: with --require-auth, data is served only while clients must log in", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.start(0);
  await cluster.call(0, "kv/put", KEY);
  await cluster.stop([0]);
  await logged(cluster.launch(0, { ...WITH_PASSWORD, flags: ["--require-auth"] }), '"serving"');
  await expect(cluster.call(0, "kv/range", KEY)).rejects.toThrow("no leader");
  await Bun.write(`${cluster.directory}/password`, PASSWORD);
  for (const command of ["user add root --new-password-file=password", "user grant root root", "auth enable"])
    expect(
      await cluster.run(...command.split(" "), "--secret=m0.etcd/secret", "--address", cluster.peerUrl(0)),
    ).toMatchObject({
      code: 0,
    });
  await expect(cluster.call(0, "kv/range", KEY)).rejects.toThrow("user name is empty");
  await asRoot(cluster, 0, "auth disable");
  await expect(cluster.call(0, "kv/range", KEY)).rejects.toThrow("no leader");
});

longTest("B11: clients are refused until a later leader has finished adding root", async () => {
  await using cluster = await Deployment.create({ style: "etcd" });
  await cluster.bootstrap([0, 1, 2]);
  await cluster.call(0, "auth/user/add", { name: "root", password: PASSWORD });
  await cluster.kill([0, 1, 2]);
  const alone = cluster.launch(0, WITH_PASSWORD);
  await logged(alone, '"serving"');
  await expect(cluster.call(0, "kv/range", { ...KEY, serializable: true })).rejects.toThrow("no leader");
  await cluster.bootstrap([1, 2], WITH_PASSWORD);
  await logged(alone, "ready to serve client requests");
  for (const n of [0, 1, 2])
    await expect(cluster.call(n, "kv/put", KEY)).rejects.toThrow("user name is empty");
  expect(await asRoot(cluster, 2, "put k v")).toBe("OK");
});

needs("network namespaces", HAS_NAMESPACES).longTest.each(["list", "pattern", "records"] as const)(
  "machines with the same flags and a %s bootstrap, join with the right secret, and rejoin",
  async (kind) => {
    await using cluster = await Deployment.create({ style: "etcd", namespaces: 4 });
    const { domain, records } = cluster.network;
    await cluster.network.serveNames();
    const publish = (...ids: number[]): unknown =>
      records.set(
        `_etcd-server._tcp.${domain}`,
        ids.map((n) => new URL(cluster.peerUrl(n)).host),
      );
    const peers = {
      list: `--initial-cluster=${cluster.peers([2, 0, 1])}`,
      pattern: `--initial-cluster=${cluster.peers([0]).replaceAll("m0", "m{n}")}`,
      records: `--discovery-srv=${domain}`,
    };
    const flags = ["--auto-join", peers[kind]];
    const start = (n: number): Promise<LoggedProcess> => cluster.start(n, sameFlags(cluster, n, flags));
    publish(1, 2, 0);
    await Promise.all([0, 1, 2].map(start));
    await asRoot(cluster, 0, "put k v");

    publish(0, 1, 2, 3);
    await logged(cluster.launch(3, sameFlags(cluster, 3, flags, "x")), "has not added this member");
    await cluster.stop([3]);
    expect((await cluster.leader(3)).members).toHaveLength(3);
    await start(3);
    await waitFor("m3 votes", async () => (await cluster.leader(4)).members[3]?.voter);

    await cluster.kill([0]);
    rmSync(cluster.dataDirectory(0), { recursive: true });
    await start(0);
    publish();
    await cluster.stop([3]);
    await start(3);
    for (const n of [0, 3]) expect(await asRoot(cluster, n, "get k")).toBe("v");
  },
);

needs("network namespaces", HAS_NAMESPACES).longTest(
  "with --discovery-srv and no secret, new members wait for their records, and members with data do not",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", namespaces: 2 });
    const { domain, records } = cluster.network;
    const names = await cluster.network.serveNames();
    const flags = [`--discovery-srv=${domain}`, "--discovery-srv-name=a"];
    const start = (n: number): Promise<LoggedProcess> => {
      const own = [`--name=z${n}`, `--initial-advertise-peer-urls=http://${cluster.address(n)}`];
      return cluster.start(n, sameFlags(cluster, n, [...flags, ...own], ""));
    };
    const started = Promise.all([0, 1].map(start));
    await logged(cluster.process(0), "DNS has no SRV records");
    records.set(
      `_etcd-server-a._tcp.${domain}`,
      [0, 1].map((n) => new URL(cluster.peerUrl(n)).host),
    );
    await started;
    await asRoot(cluster, 0, "put k v");
    await cluster.stop([1]);
    names.queries.length = 0;
    await start(1);
    expect(await asRoot(cluster, 1, "get k")).toBe("v");
    expect(names.queries.filter(({ type }) => type === "SRV")).toEqual([]);
  },
);

needs("Go and network namespaces", HAS_NAMESPACES && Bun.which("go") !== null).longTest(
  "in the image, a member converts etcd's data in Bitnami's volume, as its owner and with the name etcd",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", namespaces: 1 });
    const { directory } = cluster;
    const volume = `${directory}/volume`;
    const clients = [
      `ETCD_LISTEN_CLIENT_URLS=${cluster.clientUrl(0)}`,
      "ETCD_ADVERTISE_CLIENT_URLS=http://etcd:2379",
    ];
    const program = await realEtcd();
    await cluster.start(0, {
      program,
      isBare: true,
      prefix: ["env", ...clients, `ETCD_DATA_DIR=${volume}/data`],
    });
    await waitFor("etcd serves", () => cluster.call(0, "kv/put", KEY));
    await cluster.stop([0]);
    await $`chown -R 1001:0 ${volume}`;
    chmodSync(directory, 0o755);
    mkdirSync(`${directory}/bitnami/etcd`, { recursive: true });
    // That user may be unable to read the checkout.
    await $`chmod 755 bitnami && install ${cluster.etcdLink()} raftkv`.cwd(directory);
    const mount = ["sh", "-c", 'mount --bind volume bitnami/etcd && exec "$@"', "sh"];
    const image = ["env", `RAFTKV_IMAGE_ROOT=${directory}`, "ETCD_INSECURE=true"];
    const prefix = [...mount, ...image, ...clients, "ALLOW_NONE_AUTHENTICATION=yes", "ETCD_ENABLE_V2=true"];
    for (const revision of ["3", "4"]) {
      const member = await cluster.start(0, { program: `${directory}/raftkv`, isBare: true, prefix });
      expect(await cluster.call(0, "kv/put", KEY)).toMatchObject({ header: { revision } });
      expect(readFileSync(`/proc/${member.pid}/comm`, "utf8")).toBe("etcd\n");
      expect(member.output()).not.toContain("mount a volume");
      await cluster.kill([0]);
    }
    expect(statSync(`${volume}/data/server_0.json`).uid).toBe(1001);
  },
);

needs("Go and network namespaces", HAS_NAMESPACES && Bun.which("go") !== null).longTest(
  "with a secret, machines without certificates convert an etcd that has authentication",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", namespaces: 2 });
    await cluster.bootstrap([0, 1], { program: await realEtcd() });
    await waitFor("etcd serves", () => cluster.call(0, "kv/put", { ...KEY, value: btoa("v") }));
    await cluster.call(0, "auth/user/add", { name: "root", password: PASSWORD });
    await cluster.call(0, "auth/user/grant", { user: "root", role: "root" });
    await cluster.call(0, "auth/enable", {});
    await cluster.call(1, "auth/authenticate", { name: "root", password: PASSWORD });
    await cluster.stop([0, 1]);
    expect((await cluster.tryStart(0))?.output).toContain("ETCD_CLUSTER_SECRET");
    const prefix = ["env", `ETCD_CLUSTER_SECRET=${"s".repeat(32)}`];
    await cluster.bootstrap([0, 1], { prefix, flags: ["--auto-join"] });
    expect(await asRoot(cluster, 1, "get k")).toBe("v");
  },
);
