/** The ports and the TLS flags of etcd. With ETCD_PROGRAM=/path/to/etcd, the same tests judge etcd itself. */
import { expect } from "bun:test";
import { readFileSync, statSync, writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { connect, type ConnectionOptions } from "node:tls";
import { KeyUsageFlags } from "../../../src/cli/shared/x509.ts";
import { GrpcClient } from "../../../src/net/grpc/client/client.ts";
import { call } from "../../net/grpc/serving.ts";
import { Deployment } from "../../harness/deployment.ts";
import { issue, revocationList, type Issued } from "../../harness/issued-certificates.ts";
import { waitFor } from "../../harness/waiting.ts";
import { longTest } from "../../long-test.ts";
import { needs } from "../../needs.ts";

const PROGRAM = process.env["ETCD_PROGRAM"];
const OPEN = PROGRAM === undefined ? ["--insecure"] : [];
const QUICK = ["--heartbeat-interval=50", "--election-timeout=400"];
const hosts = ["127.0.0.1", "localhost"];

function tlsFlags(side: "" | "peer-", own: Issued, ca: Issued): readonly string[] {
  return [
    `--${side}cert-file=${own.path}`,
    `--${side}key-file=${own.path}`,
    `--${side}trusted-ca-file=${ca.path}`,
  ];
}

function filesOf({ path }: Issued): { cert: string; key: string; rejectUnauthorized: false } {
  const text = readFileSync(path, "utf8");
  return { cert: text, key: text, rejectUnauthorized: false };
}

/** Returns whether a new connection gets /version. */
async function isServed(url: string, client?: Issued, unix?: string): Promise<boolean> {
  const options = { keepalive: false, ...(client && { tls: filesOf(client) }), ...(unix && { unix }) };
  return fetch(`${url}/version`, options).then(
    ({ ok }) => ok,
    () => false,
  );
}

/** Returns the version and the cipher, or "refused". */
function handshake(url: string, options: ConnectionOptions): Promise<string> {
  return new Promise((resolve) => {
    const socket = connect({ host: "127.0.0.1", port: Number(new URL(url).port), ...options }, () => {
      resolve(`${socket.getProtocol()} ${socket.getCipher().name}`);
      socket.destroy();
    });
    socket.on("error", () => resolve("refused"));
  });
}

async function post<T>(url: string, path: string, body: object): Promise<T> {
  const options = { method: "POST", body: JSON.stringify(body), keepalive: false };
  const response = await fetch(`${url}/v3/${path}`, { ...options, signal: AbortSignal.timeout(3000) });
  if (!response.ok) throw new Error(await response.text());
  return (await response.json()) as T;
}

longTest(
  "only certificates with an allowed name that are not revoked get in, with the chosen version and cipher",
  async () => {
    await using members = await Deployment.create({ style: "etcd", scheme: "https", program: PROGRAM });
    const { directory } = members;
    const root = await issue(directory, "root", { isCa: true });
    const ca = await issue(directory, "ca", { issuer: root, isCa: true });
    const branch = await issue(directory, "branch", { issuer: ca, isCa: true });
    const named = (name: string, issuer: Issued, host: string) =>
      issue(directory, name, { issuer, hosts: [...hosts, host] });
    const own = await named("member", ca, "app.svc.example");
    const [app, wildcard, other] = [
      await named("app", branch, "app.svc.example"),
      await named("wild", ca, "*.svc.example"),
      await named("app.svc.example", ca, "other.test"),
    ];
    const sibling = await named("sibling", root, "app.svc.example");
    const crl = `${directory}/crl`;
    await Bun.write(crl, await revocationList(ca, []));
    await members.start(0, {
      flags: [
        ...QUICK,
        ...tlsFlags("", own, ca),
        ...tlsFlags("peer-", own, ca),
        `--client-crl-file=${crl}`,
        `--peer-crl-file=${crl}`,
        "--client-cert-allowed-hostname=none.test,app.svc.example",
        "--peer-cert-allowed-cn=member,wild",
        "--tls-max-version=TLS1.2",
        "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_AES_128_GCM_SHA256,TLS_RSA_WITH_RC4_128_SHA",
      ],
    });
    const [clientUrl, peerUrl] = [members.clientUrl(0), members.peerUrl(0)];
    const served = (url: string) =>
      Promise.all([app, wildcard, other, sibling].map((client) => isServed(url, client)));
    await waitFor("the port is open", async () => (await isServed(clientUrl, own)) || null);
    expect(await served(clientUrl)).toEqual([true, true, false, false]);
    expect(await served(peerUrl)).toEqual([false, true, false, false]);

    for (const url of [clientUrl, peerUrl]) {
      expect(await handshake(url, filesOf(own))).toBe("TLSv1.2 ECDHE-ECDSA-AES128-GCM-SHA256");
      expect(await handshake(url, { ...filesOf(own), minVersion: "TLSv1.3" })).toBe("refused");
      expect(await handshake(url, { ...filesOf(own), ciphers: "ECDHE-ECDSA-AES256-GCM-SHA384" })).toBe(
        "refused",
      );
    }

    await Bun.write(crl, await revocationList(ca, [wildcard]));
    expect([await served(clientUrl), await isServed(peerUrl, wildcard)]).toEqual([
      [true, false, false, false],
      false,
    ]);
    await Bun.write(crl, await revocationList(ca, [other, branch]));
    expect(await served(clientUrl)).toEqual([false, true, false, false]);
    await Bun.write(crl, (await revocationList(ca, [])).subarray(0, 40));
    expect(await isServed(clientUrl, wildcard)).toBe(false);
  },
);

longTest(
  "serves Unix sockets, both schemes on one port, IPv6 at 0.0.0.0, and several peer ports",
  async () => {
    await using members = await Deployment.create({ style: "etcd", program: PROGRAM });
    const { directory } = members;
    const ca = await issue(directory, "ca", { isCa: true });
    const own = await issue(directory, "member", { issuer: ca, hosts });
    const [both, { port }] = [members.clientAddress(0), new URL(members.clientUrl(1))];
    const securePeer = members.peerUrl(1).replace("http", "https");
    const flags = [
      ...QUICK,
      ...OPEN,
      ...tlsFlags("", own, ca),
      ...tlsFlags("peer-", own, ca),
      "--tls-min-version=TLS1.3",
      `--listen-client-urls=http://${both},https://${both},http://0.0.0.0:${port},unix://${directory}/plain,unixs://localhost:1`,
      "--listen-metrics-urls=unix://metrics:1",
      `--listen-peer-urls=${securePeer},${members.peerUrl(0)}`,
    ];
    const umask = process.umask(0o007);
    const member = await members.start(0, { flags }).finally(() => process.umask(umask));
    const hasIpv6 = Object.values(networkInterfaces())
      .flat()
      .some((each) => each?.address === "::1");
    const check = async (): Promise<true> => {
      const answers = await Promise.all([
        isServed(`http://${both}`),
        isServed(`https://${both}`, own),
        isServed(`http://127.0.0.1:${port}`),
        !hasIpv6 || isServed(`http://[::1]:${port}`),
        isServed("http://localhost", undefined, `${directory}/plain`),
        isServed("https://localhost", own, `${directory}/localhost:1`),
        isServed(members.peerUrl(0)),
        isServed(securePeer, own),
        fetch("http://localhost/health", { unix: `${directory}/metrics:1` }).then(({ ok }) => ok),
      ]);
      if (answers.includes(false)) throw new Error(answers.join());
      return true;
    };
    await waitFor("all ports serve", check);
    expect(statSync(`${directory}/plain`).mode & 0o777).toBe(0o770);
    expect(await isServed("https://localhost", undefined, `${directory}/localhost:1`)).toBe(false);
    expect(await handshake(`https://${both}`, { ...filesOf(own), maxVersion: "TLSv1.2" })).toBe("refused");

    await member.stop("SIGKILL");
    members.launch(0, { flags });
    await waitFor("the sockets of the killed member are replaced", check);
  },
);

longTest("a leader and a follower advertise Unix sockets with any characters", async () => {
  await using members = await Deployment.create({ style: "etcd", program: PROGRAM });
  const sockets = ["上海", "données"].map((name) => `unix://${members.directory}/${name}`);
  await Promise.all(
    sockets.map((url, n) =>
      members.start(n, { peers: [0, 1], flags: [...QUICK, `--advertise-client-urls=${url}`] }),
    ),
  );
  await waitFor("both are listed", async () => {
    const list = await post<{ members: { clientURLs?: string[] }[] }>(
      members.clientUrl(0),
      "cluster/member/list",
      {},
    );
    expect(list.members.flatMap(({ clientURLs = [] }) => clientURLs.map(decodeURI)).toSorted()).toEqual(
      sockets.toSorted(),
    );
    return true;
  });
});

longTest("--listen-client-http-urls takes HTTP away from the client URLs", async () => {
  await using members = await Deployment.create({ style: "etcd", program: PROGRAM });
  await members.start(0, { flags: [...QUICK, `--listen-client-http-urls=${members.clientUrl(1)}`] });
  await waitFor("JSON is served", () => post(members.clientUrl(1), "kv/put", { key: "YQ==" }));
  expect(await isServed(members.clientUrl(0))).toBe(false);
  const answers = [0, 1].map(async (n) => {
    const client = new GrpcClient(members.clientAddress(n), { maxMessageBytes: Infinity });
    const { error } = await call(client, "/etcdserverpb.Maintenance/Status", "").finally(() =>
      client.close(),
    );
    return error === null;
  });
  expect(await Promise.all(answers)).toEqual([true, false]);
});

longTest(
  "members go to https on other ports and back, one at a time, and each serves after every step",
  async () => {
    await using members = await Deployment.create({ style: "etcd", program: PROGRAM });
    const ca = await issue(members.directory, "ca", { isCa: true });
    const own = await issue(members.directory, "member", { issuer: ca, hosts });
    const caller = await issue(members.directory, "caller", { issuer: ca, isOnlyForClients: true });
    const secure = [
      ...tlsFlags("peer-", own, ca),
      `--peer-client-cert-file=${caller.path}`,
      `--peer-client-key-file=${caller.path}`,
    ];
    const all = [0, 1, 2];
    const running = await members.bootstrap(all, { flags: QUICK });
    const write = (n: number) =>
      waitFor(`m${n} serves`, () => post(members.clientUrl(n), "kv/put", { key: "YQ==" }));
    const list = async () => {
      type Listed = { members: { ID: string; name: string; peerURLs: string[] }[] };
      const listed = await post<Listed>(members.clientUrl(0), "cluster/member/list", { linearizable: true });
      return listed.members.toSorted((a, b) => a.name.localeCompare(b.name));
    };
    const ids = (await list()).map(({ ID }) => ID);
    // m0 keeps its port.
    const secureUrls = [0, 3, 4].map((n) => members.peerUrl(n).replace("http", "https"));
    const plainUrls = all.map((n) => members.peerUrl(n));
    for (const [urls, flags] of [
      [secureUrls, secure],
      [plainUrls, []],
    ] as const) {
      for (const [n, url] of urls.entries()) {
        await waitFor("the update", () =>
          post(members.clientUrl(n), "cluster/member/update", { ID: ids[n], peerURLs: [url] }),
        );
        await Promise.all(all.map(write));
        await running[n]?.stop("SIGTERM");
        await Promise.all(all.filter((other) => other !== n).map(write));
        running[n] = members.launch(n, {
          peers: all,
          flags: [...QUICK, ...flags, `--listen-peer-urls=${url}`, `--initial-advertise-peer-urls=${url}`],
        });
        await Promise.all(all.map(write));
      }
      expect((await list()).flatMap(({ peerURLs }) => peerURLs)).toEqual(urls);
      expect(await isServed(members.peerUrl(0))).toBe(urls === plainUrls);
    }
  },
);

longTest("a member that restarts at a new peer URL serves, and takes the update of that URL", async () => {
  await using members = await Deployment.create({ style: "etcd", program: PROGRAM });
  const all = [0, 1, 2];
  const [moved] = await members.bootstrap(all, { flags: QUICK });
  await moved?.stop("SIGKILL");
  const [client, peerURLs] = [members.clientUrl(0), [members.peerUrl(3)]];
  members.launch(0, {
    peers: all,
    flags: [...QUICK, `--listen-peer-urls=${peerURLs}`, `--initial-advertise-peer-urls=${peerURLs}`],
  });
  const put = () => post<{ header: { member_id: string } }>(client, "kv/put", { key: btoa("a") });
  const { header } = await waitFor("the member serves", put);
  await waitFor("the URL is updated", () =>
    post(client, "cluster/member/update", { ID: header.member_id, peerURLs }),
  );
  const list = await post<{ members: object[] }>(client, "cluster/member/list", { linearizable: true });
  expect(list.members).toContainEqual(expect.objectContaining({ name: "m0", peerURLs }));
});

needs("RaftKV", PROGRAM === undefined).longTest(
  "settings that cannot take effect are refused at the start, with the remedy",
  async () => {
    await using members = await Deployment.create({ style: "etcd", scheme: "https" });
    const { directory } = members;
    const ca = await issue(directory, "ca", { isCa: true });
    const own = await issue(directory, "member", { issuer: ca, hosts });
    const usage = KeyUsageFlags.keyEncipherment;
    const rsa = await issue(directory, "rsa", { issuer: ca, hosts, usage, isRsa: true });
    const ec = await issue(directory, "ec", { issuer: ca, hosts, usage });
    const cases: readonly (readonly [flags: readonly string[], error: string])[] = [
      [
        tlsFlags("peer-", rsa, ca),
        "rsa.pem: the key usage of the certificate lacks digitalSignature: issue it again",
      ],
      [
        tlsFlags("", ec, ca),
        "ec.pem cannot be used: the key usage of the certificate lacks digitalSignature",
      ],
      [[`--client-crl-file=${ca.path}`], "it is no certificate revocation list"],
      [["--cipher-suites=ECDHE-RSA-AES128-SHA"], "use the names of Go"],
      [
        ["--tls-max-version=TLS1.2", "--cipher-suites=TLS_RSA_WITH_RC4_128_SHA"],
        "has none that RaftKV can use",
      ],
      [
        ["--trusted-ca-file=", "--client-cert-allowed-hostname=a"],
        "--client-cert-allowed-hostname needs --trusted-ca-file",
      ],
      [
        [`--listen-client-urls=unix://${ca.path}`, `--initial-cluster=m0=${members.peerUrl(0)}`],
        "it is another file",
      ],
    ];
    for (const [flags, error] of cases) {
      const member = members.launch(0, {
        peers: [0, 1],
        flags: [...tlsFlags("", own, ca), ...tlsFlags("peer-", own, ca), ...flags],
      });
      await member.ended;
      expect(member.output()).toContain(error);
    }
  },
);

longTest("a file can allow common names of clients", async () => {
  await using members = await Deployment.create({ style: "etcd", scheme: "https", program: PROGRAM });
  const { directory } = members;
  const ca = await issue(directory, "ca", { isCa: true });
  const own = await issue(directory, "member", { issuer: ca, hosts });
  const app = await issue(directory, "app", { issuer: ca });
  const other = await issue(directory, "other", { issuer: ca, hosts: ["app"] });
  const [url, peerUrl] = [members.clientUrl(0), members.peerUrl(0).replace("https", "http")];
  const files = { "cert-file": own.path, "key-file": own.path, "trusted-ca-file": ca.path };
  const settings = {
    "listen-client-urls": url,
    "advertise-client-urls": url,
    "listen-peer-urls": peerUrl,
    "client-transport-security": { ...files, "allowed-cn": ["member", "app"] },
  };
  await Bun.write(`${directory}/etcd.yml`, Bun.YAML.stringify(settings));
  await members.start(0, { flags: ["--config-file=etcd.yml"] });
  await waitFor("the port is open", async () => (await isServed(url, own)) || null);
  expect([await isServed(url, app), await isServed(url, other)]).toEqual([true, false]);
});

// In etcd, members with unixs:// do not reach each other.
longTest.each(PROGRAM === undefined ? ["unix", "unixs"] : ["unix"])(
  "members with %s:// form a cluster, grow, and enable authentication",
  async (scheme) => {
    await using members = await Deployment.create({ style: "etcd", program: PROGRAM });
    const ca = await issue(members.directory, "ca", { isCa: true });
    const own = await issue(members.directory, "member", { issuer: ca, hosts: ["127.0.0.1"] });
    // The tests of etcd have such numbers, which are no ports.
    const urls = [0, 1].map((n) => `${scheme}://127.0.0.1:210011234${n}`);
    const flags = (n: number): readonly string[] => [
      ...QUICK,
      ...(scheme === "unixs" ? tlsFlags("peer-", own, ca) : []),
      `--listen-peer-urls=${urls[n]}`,
      `--initial-advertise-peer-urls=${urls[n]}`,
      `--initial-cluster=${urls.slice(0, n + 1).map((url, at) => `m${at}=${url}`)}`,
      "--bcrypt-cost=4",
    ];
    await members.start(0, { flags: flags(0) });
    await post(members.clientUrl(0), "cluster/member/add", { peerURLs: [urls[1]] });
    await members.start(1, { flags: [...flags(1), "--initial-cluster-state=existing"] });
    const url = members.clientUrl(1);
    const list = await post<{ members: { peerURLs: string[] }[] }>(url, "cluster/member/list", {});
    expect(list.members.flatMap(({ peerURLs }) => peerURLs).toSorted()).toEqual(urls);
    const root = { name: "root", password: "secret" };
    await post(url, "auth/user/add", root);
    await post(url, "auth/user/grant", { user: "root", role: "root" });
    await post(url, "auth/enable", {});
    const { token } = await post<{ token: string }>(url, "auth/authenticate", root);
    const put = { method: "POST", body: '{"key": "aw=="}', headers: { authorization: token } };
    expect((await fetch(`${url}/v3/kv/put`, put)).status).toBe(200);
  },
);

longTest(
  "a certificate must be for the address that it calls the peer port from, if that is asked for, or etcd has made the data",
  async () => {
    await using members = await Deployment.create({ style: "etcd", scheme: "https", program: PROGRAM });
    const { directory } = members;
    const ca = await issue(directory, "ca", { isCa: true });
    const own = await issue(directory, "member", { issuer: ca, hosts });
    const named = await issue(directory, "named", { issuer: ca, hosts: ["localhost"] });
    const moved = await issue(directory, "moved", { issuer: ca, hosts: ["10.0.0.1"] });
    const admitsMoved = async (...flags: readonly string[]): Promise<boolean> => {
      const tls = [...tlsFlags("", own, ca), ...tlsFlags("peer-", own, ca)];
      const member = await members.start(0, { flags: [...QUICK, ...tls, ...flags] });
      expect([
        await isServed(members.peerUrl(0), named),
        await isServed(members.clientUrl(0), moved),
      ]).toEqual([true, true]);
      const isAdmitted = await isServed(members.peerUrl(0), moved);
      await member.stop("SIGKILL");
      return isAdmitted;
    };
    const skip = "--peer-skip-client-san-verification";
    expect([await admitsMoved(), await admitsMoved(`${skip}=false`)]).toEqual([PROGRAM === undefined, false]);
    // As after a conversion.
    if (PROGRAM === undefined) writeFileSync(`${directory}/m0.etcd/verify-peer-addresses`, "");
    expect([await admitsMoved(), await admitsMoved(skip)]).toEqual([false, true]);
  },
);
