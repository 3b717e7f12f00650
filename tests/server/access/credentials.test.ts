/** Real members tell members from clients by their certificates and secrets, and lock no working cluster out (B15). */
import { expect } from "bun:test";
import { join } from "node:path";
import * as x509 from "../../../src/cli/shared/x509.ts";
import { Deployment } from "../../harness/deployment.ts";
import { certificateIn, issue, type Issued } from "../../harness/issued-certificates.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { earlierRelease } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";
import { LinkProxy } from "../../system/chaos/link-proxy.ts";

const withNamespaces = needs("network namespaces", whyUnavailable() === null);

const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;

/** Runs a command, and resolves to all that it prints. */
async function run(cluster: Deployment, address: string, command: string): Promise<string> {
  const { stdout, stderr } = await cluster.run(...command.split(" "), "--address", address);
  return (stdout + stderr).trim();
}

function untilPrints(cluster: Deployment, address: string, command: string, text: string): Promise<unknown> {
  return waitFor(`"${command}" prints "${text}"`, async () => {
    const output = await run(cluster, address, command);
    if (!output.includes(text)) throw new Error(output);
    return true;
  });
}

async function addRoot(cluster: Deployment, address: string, flags: string): Promise<void> {
  await untilPrints(cluster, address, `put k secret ${flags}`, "OK");
  for (const command of ["user add root --without-password", "user grant root root"])
    await run(cluster, address, `${command} ${flags}`);
}

/**
 * Replaces the certificates with those of a company's CA, which gives both usages to everybody. Member n has the
 * directory mN, and the other names have no member's host.
 */
async function useCompanyCa(cluster: Deployment): Promise<void> {
  const ca = await issue(cluster.directory, "ca", { isCa: true });
  const write = async (name: string, hosts: readonly string[]): Promise<void> => {
    const extensions = [new x509.ExtendedKeyUsageExtension([serverAuth, clientAuth])];
    const { path }: Issued = await issue(cluster.directory, name, { issuer: ca, hosts, extensions });
    const files = { "ca.crt": ca.path, "tls.crt": path, "tls.key": path };
    for (const [file, source] of Object.entries(files))
      await Bun.write(join(cluster.directory, name, file), Bun.file(source));
  };
  for (const n of [0, 1, 2, 3]) await write(`m${n}`, [`127.0.0.${n + 2}`]);
  // A generated secret that the members share would stand in for a certificate that they refuse.
  for (const n of [0, 1, 2, 3])
    await Bun.write(join(cluster.directory, `state_${n}/secret`), String(n).repeat(64));
  for (const name of ["root", "alice"]) await write(name, [`${name}.example`]);
  await write("server", ["127.0.0.1"]);
}

/** The members are at 127.0.0.2 and up, so that the frontend's host is no member's. */
function companyMembers(cluster: Deployment) {
  const address = (n: number): string => `127.0.0.${n + 2}:${cluster.basePort}`;
  const options = (n: number, ...flags: string[]): LaunchOptions => ({
    flags: [`--tls=m${n}`, `--listen=${address(n)}`, `--state-dir=state_${n}`, ...flags],
  });
  const bootstrap = (ids: readonly number[]): string[] => [
    "--bootstrap",
    `--peers=${ids.map((n) => `${n}=${address(n)}`).join()}`,
  ];
  const start = async (n: number, launch: LaunchOptions): Promise<void> => {
    const member = cluster.launch(n, launch);
    await waitFor(`m${n} listens`, () => /serving|waiting for other/.test(member.output()));
  };
  return { address, options, bootstrap, start };
}

longTest("B15: a company's certificate with both usages is its user's at a member's only port", async () => {
  await using cluster = await Deployment.create({ tls: true });
  await useCompanyCa(cluster);
  const { address, options, bootstrap, start } = companyMembers(cluster);
  await Promise.all([0, 1].map((n) => start(n, options(n, ...bootstrap([0, 1])))));
  await addRoot(cluster, address(0), "--tls=root");
  expect(await run(cluster, address(0), "user add eve --without-password --tls=alice")).toContain("denied");
  await run(cluster, address(0), "user add alice --without-password --tls=root");
  await run(cluster, address(0), "auth enable --tls=root");
  for (const n of [0, 1]) {
    expect(await run(cluster, address(n), "get k --tls=alice")).toContain("no role of the user alice");
    expect(await run(cluster, address(n), "user grant alice root --tls=alice")).toContain("denied");
    expect(await run(cluster, address(n), "get k --tls=m1")).toBe("secret");
  }

  await cluster.startFrontend("--servers", address(0));
  await untilPrints(cluster, cluster.frontendAddress, "get k --tls=root", "--member-names");
  for (const n of [0, 1]) {
    await cluster.stop([n]);
    await start(n, options(n, "--member-names=server"));
  }
  await untilPrints(cluster, cluster.frontendAddress, "get k --tls=root", "secret");
  expect(await run(cluster, cluster.frontendAddress, "get k --tls=alice")).toContain(
    "no role of the user alice",
  );
});

longTest(
  "B15: with a company's CA, a server joins, and a follower takes a leader whose addition it has missed",
  async () => {
    await using cluster = await Deployment.create({ tls: true });
    await useCompanyCa(cluster);
    const { address, options, bootstrap, start } = companyMembers(cluster);
    await Promise.all([0, 1, 2].map((n) => start(n, options(n, ...bootstrap([0, 1, 2])))));
    await untilPrints(cluster, address(2), "put k old --tls=root", "OK");
    await cluster.stop([2]);
    await start(3, options(3, `--join=${address(0)}`));
    await untilPrints(cluster, address(0), `member add 3 --at ${address(3)} --tls=root`, "3");
    await untilPrints(cluster, address(0), "transfer-leadership --to=3 --tls=root", "leader");
    await untilPrints(cluster, address(3), "put k new --tls=root", "OK");
    await start(2, options(2));
    await untilPrints(cluster, address(2), "get k --tls=root", "new");

    // The flags of m0 still name the host of m1.
    expect(await run(cluster, address(0), "cert revoke m1 --tls=root")).toContain("member");
    await untilPrints(cluster, address(0), "member remove 1 --tls=root", "server 1 is not a member");
    await cluster.stop([1]);
    await untilPrints(cluster, address(0), "cert revoke --name=m1 --tls=root", "revoked all");
    await untilPrints(cluster, address(0), "get k --tls=m1", "has been revoked");
  },
);

longTest(
  "check names a frontend that members of 0.8 take for a member, and this release would not",
  async () => {
    await using cluster = await Deployment.create({ tls: true, program: earlierRelease("9f757db6") });
    await useCompanyCa(cluster);
    const { address, options, bootstrap, start } = companyMembers(cluster);
    await start(0, options(0, ...bootstrap([0])));
    await cluster.startFrontend("--servers", address(0));
    await untilPrints(cluster, cluster.frontendAddress, "check --tls=root", "would refuse the frontend");
    const { code, stdout } = await cluster.run("check", "--tls=root", "--address", address(0));
    expect([code, stdout]).toEqual([0, expect.stringContaining('0.9 takes it for the user "root"')]);
  },
);

longTest.each([
  ["etcd", "--secret-file"],
  ["native", "--secret"],
] as const)("check names the members of 0.8 whose secrets differ (%s flags)", async (style, flag) => {
  await using cluster = await Deployment.create({ style, program: earlierRelease("9f757db6") });
  for (const name of ["a", "b"]) await Bun.write(join(cluster.directory, name), name.repeat(32));
  const start = (n: number, file: string) =>
    cluster.start(n, { peers: [0, 1, 2], flags: [`${flag}=${file}`] });
  await Promise.all([start(0, "a"), start(1, "a"), start(2, "b")]);
  const address = cluster.clientAddress(0);
  await untilPrints(
    cluster,
    address,
    "check --secret=a",
    "the secret of server 0, 1 is not accepted at server 2",
  );
  expect(await run(cluster, address, "check")).toContain("secret");
  await cluster.stop([2]);
  await start(2, "a");
  await untilPrints(cluster, address, "check --secret=a", "Nothing needs attention");
  expect(await run(cluster, address, "check --secret=a")).not.toContain("secret");
});

withNamespaces.longTest.each([
  ["etcd", "--secret-file=given"],
  ["native", "--secret=given"],
] as const)(
  "B15: a running cluster gets a secret in two rounds of restarts (%s flags)",
  async (style, secret) => {
    await using cluster = await Deployment.create({ style, namespaces: 2 });
    await cluster.network.serveNames();
    await Bun.write(join(cluster.directory, "given"), "s".repeat(32));
    const peers = [0, 1];
    await cluster.bootstrap(peers);
    const address = cluster.clientAddress(0);
    for (const flags of [[secret, "--secret-optional"], [secret]]) {
      await untilPrints(cluster, address, "check", "take Raft messages from any program that reaches them");
      for (const n of peers) {
        await cluster.stop([n]);
        await cluster.start(n, { peers, flags });
        await untilPrints(cluster, address, "put k v", "OK");
      }
    }
    await waitFor("check reports only that there are two voters", async () => {
      const { problems } = JSON.parse((await cluster.run("check", "--json", "--address", address)).stdout);
      return problems.length === 1 && problems[0].kind === "twoVoters";
    });
    expect(await run(cluster, address, "check")).not.toContain("Raft messages");
  },
);

withNamespaces.longTest(
  "B15: a server with a secret joins under a name that its flags do not have",
  async () => {
    await using cluster = await Deployment.create({ namespaces: 2 });
    await cluster.network.serveNames();
    await Bun.write(join(cluster.directory, "given"), "s".repeat(32));
    await cluster.start(0, { peers: [0], flags: ["--secret=given"] });
    await cluster.start(1, { flags: ["--secret=given", `--join=${cluster.address(0)}`] });
    const name = new URL(cluster.peerUrl(1)).host;
    await untilPrints(cluster, cluster.address(0), `member add 1 --at ${name}`, "1");
    await untilPrints(cluster, cluster.address(1), "put k v", "OK");
  },
);

longTest("B15: members prove their secret through --via", async () => {
  await using cluster = await Deployment.create();
  await Bun.write(join(cluster.directory, "given"), "s".repeat(32));
  const proxies = await Promise.all([0, 1].map((n) => LinkProxy.to(cluster.basePort + n)));
  cluster.defer(async () => void (await Promise.all(proxies.map((proxy) => proxy.close()))));
  await Promise.all(
    [0, 1].map((n) =>
      cluster.start(n, {
        peers: [0, 1],
        flags: ["--secret=given", `--via=${1 - n}=127.0.0.1:${proxies[1 - n]?.port}`],
      }),
    ),
  );
  await addRoot(cluster, cluster.address(0), "--secret=given");
  await run(cluster, cluster.address(0), "auth enable --secret=given");
  expect(await run(cluster, cluster.address(1), "get k")).toContain("needs a user");
  expect(await run(cluster, cluster.address(1), "put k v --secret=given")).toBe("OK");
});

longTest.each([
  ["a voter", "--tls=root"],
  ["a learner", "--tls=root --learner"],
])("auth enable is refused while %s is down, and names it", async (_, flags) => {
  await using cluster = await Deployment.create({ tls: true });
  await cluster.bootstrap([0, 1]);
  const address = cluster.address(0);
  await addRoot(cluster, address, "--tls=root");
  await cluster.start(2, { flags: [`--join=${address}`] });
  await untilPrints(cluster, address, `member add 2 --at ${cluster.address(2)} ${flags}`, "2");
  await cluster.stop([2]);
  await untilPrints(
    cluster,
    address,
    "auth enable --tls=root",
    `server 2 at ${cluster.address(2)} does not respond`,
  );
  expect(await run(cluster, address, "get k --tls=alice")).toBe("secret");

  await cluster.start(2);
  await waitFor(
    "auth is enabled",
    async () => (await cluster.run("auth", "enable", "--tls=root", "--address", address)).code === 0,
  );
  await cluster.kill([0, 1, 2]);
  await cluster.start(2);
  expect((await cluster.server(2).call("CheckPeer", {}, 60_000)).authEnabled).toBe(true);

  // Provisioning scripts repeat the command.
  await cluster.stop([2]);
  await Promise.all([0, 1].map((n) => cluster.start(n)));
  await untilPrints(cluster, address, "auth enable --tls=root", "authentication is enabled");
});

longTest("B15: the certificate of a deleted user can do nothing", async () => {
  await using cluster = await Deployment.create({ tls: true });
  await cluster.bootstrap([0]);
  await addRoot(cluster, cluster.address(0), "--tls=root");
  for (const command of ["user add alice --without-password", "auth enable"])
    await run(cluster, cluster.address(0), `${command} --tls=root`);
  await cluster.startFrontend("--servers", cluster.address(0));
  const { ID } = await cluster.call(0, "lease/grant", { TTL: 600 });
  const paths = ["lease/grant", "lease/keepalive", "lease/timetolive", "lease/leases", "cluster/member/list"];
  const answers = async (more: readonly string[]): Promise<string[]> => {
    const tls = certificateIn(join(cluster.directory, "alice"));
    const calls = [cluster.address(0), cluster.frontendAddress].flatMap((address) =>
      [...paths, "maintenance/alarm", "maintenance/status", ...more].map(async (path) => {
        const body = JSON.stringify(path === "lease/grant" ? { TTL: 5 } : { ID });
        return (await fetch(`https://${address}/v3/${path}`, { method: "POST", body, tls })).text();
      }),
    );
    return Promise.all(calls);
  };
  await untilPrints(cluster, cluster.frontendAddress, "get k --tls=root", "secret");
  expect((await answers([])).filter((text) => text.includes("denied"))).toEqual([]);
  await run(cluster, cluster.address(0), "user delete alice --tls=root");
  expect(await run(cluster, cluster.address(0), "cert revoke --name=alcie --tls=root")).toContain(
    "no user has this name",
  );
  expect((await answers(["lease/revoke"])).filter((text) => !text.includes("denied"))).toEqual([]);
});

longTest.each([
  ["a member's only port", false],
  ["a member's client port", true],
])(
  "with --client-auth false, a password or a certificate logs in at %s, and at a frontend",
  async (_, hasClientPort) => {
    await using cluster = await Deployment.create({ tls: true });
    const address = hasClientPort ? `127.0.0.1:${cluster.basePort + 5}` : cluster.address(0);
    const flags = [
      "--client-auth=false",
      "--insecure",
      ...(hasClientPort ? [`--listen-client=${address}`] : []),
    ];
    await Promise.all([cluster.start(0, { peers: [0, 1], flags }), cluster.start(1, { peers: [0, 1] })]);
    await Bun.write(join(cluster.directory, "none/ca.crt"), Bun.file(join(cluster.directory, "root/ca.crt")));
    const withoutCertificate = "--tls=none --secret=none/ca.key";
    await addRoot(cluster, address, "--tls=root");
    for (const command of ["get k", "put k v", "role add r", "transfer-leadership"])
      expect(await run(cluster, address, `${command} ${withoutCertificate}`)).toContain("need a user");

    await cluster.call(0, "auth/user/add", { name: "bob", password: "pw" });
    for (const command of ["user grant bob root", "auth enable"])
      await run(cluster, address, `${command} --tls=root`);
    await cluster.startFrontend("--servers", cluster.address(0), "--client-auth=false");
    for (const at of [address, cluster.frontendAddress]) {
      await untilPrints(cluster, at, `get k ${withoutCertificate} --user=bob:pw`, "secret");
      expect(await run(cluster, at, "get k --tls=root")).toBe("secret");
      expect(await run(cluster, at, "get k --tls=alice")).toContain("no role of the user alice");
      expect(await run(cluster, at, `get k ${withoutCertificate}`)).toContain("needs a user");
    }
    for (const at of hasClientPort ? [0, 1] : [1])
      expect(await run(cluster, cluster.address(at), `get k ${withoutCertificate}`)).toContain(
        "client certificate",
      );
  },
);

longTest(
  "B15: where clients log in with passwords, a company's CA makes only listed names members",
  async () => {
    await using cluster = await Deployment.create({ style: "etcd", scheme: "https" });
    await useCompanyCa(cluster);
    await Bun.write(join(cluster.directory, "password"), "pw");
    const files = ["", "peer-"].flatMap((side) => [
      `--${side}cert-file=server/tls.crt`,
      `--${side}key-file=server/tls.key`,
    ]);
    const access = [
      "--peer-trusted-ca-file=server/ca.crt",
      "--root-password-file=password",
      "--member-names=m1",
    ];
    await cluster.start(0, { flags: [...files, ...access] });
    expect(await run(cluster, cluster.address(0), "put k secret --tls=m1")).toBe("OK");
    expect(await run(cluster, cluster.address(0), "get k --tls=alice")).toContain(
      "no process of this cluster",
    );
  },
);
