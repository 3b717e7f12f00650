/** No working cluster is locked out: each kind of proof goes from 0.8 to this build under load, behind a frontend of 0.8. */
import { expect } from "bun:test";
import { join } from "node:path";
import * as x509 from "../../../src/cli/shared/x509.ts";
import { Deployment, type FinishedCommand } from "../../harness/deployment.ts";
import { issue } from "../../harness/issued-certificates.ts";
import { CLIENT_MACHINE, type LaunchOptions } from "../../harness/layout.ts";
import { whyUnavailable } from "../../harness/network-namespaces.ts";
import { earlierRelease, EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";

const PEERS = [0, 1, 2];
const { serverAuth, clientAuth } = x509.ExtendedKeyUsage;

interface Kind {
  readonly style: "etcd" | "native";
  readonly tls?: true;
  /** Writes the files, and resolves to the flags of member n. */
  readonly prepare?: (cluster: Deployment) => Promise<(n: number) => readonly string[]>;
}

/** Writes server/ for the frontend, root/ and a directory mN for each member, from a CA that is not RaftKV's. */
function withCa(subjectOf: (cluster: Deployment, n: number) => { commonName: string; hosts: string[] }) {
  return async (cluster: Deployment) => {
    const { directory, network } = cluster;
    const ca = await issue(directory, "ca", { isCa: true });
    const write = async (name: string, subject: object, usages: string[]): Promise<void> => {
      const extensions = [new x509.ExtendedKeyUsageExtension(usages)];
      const { path } = await issue(directory, name, { issuer: ca, extensions, ...subject });
      for (const [file, source] of Object.entries({ "ca.crt": ca.path, "tls.crt": path, "tls.key": path }))
        await Bun.write(join(directory, name, file), Bun.file(source));
    };
    for (const n of PEERS) await write(`m${n}`, subjectOf(cluster, n), [serverAuth, clientAuth]);
    await write("root", {}, [clientAuth]);
    // The frontend's certificate also names a member's host, as that of the chart does for its agents.
    const hosts = [network.addressOf(CLIENT_MACHINE), network.nameOf(0)];
    await write("server", { hosts }, [serverAuth, clientAuth]);
    return (n: number) =>
      ["", "peer-"].flatMap((side) => [
        `--${side}cert-file=m${n}/tls.crt`,
        `--${side}key-file=m${n}/tls.key`,
      ]);
  };
}

function withSecret(flag: string) {
  return async (cluster: Deployment) => {
    await Bun.write(join(cluster.directory, "given"), "s".repeat(32));
    return () => [`${flag}=given`];
  };
}

const KINDS: Record<string, Kind> = {
  "the certificates of raftkv cert and the chart": { style: "native", tls: true },
  "the certificates of kubeadm": {
    style: "etcd",
    tls: true,
    prepare: withCa(({ network }, n) => ({
      commonName: network.nameOf(n),
      hosts: [network.nameOf(n), network.addressOf(n), "localhost", "127.0.0.1"],
    })),
  },
  "the wildcard certificates of cert-manager": {
    style: "etcd",
    tls: true,
    prepare: withCa(({ network }, n) => ({
      commonName: "raftkv-member",
      hosts: [network.nameOf(n).replace(/^[^.]+/, "*"), network.addressOf(n)],
    })),
  },
  "--secret": { style: "native", prepare: withSecret("--secret") },
  "--secret-file": { style: "etcd", prepare: withSecret("--secret-file") },
  "neither certificates nor a secret": { style: "etcd" },
};

needs("network namespaces", whyUnavailable() === null).longTest.each(Object.keys(KINDS))(
  "B15: a cluster with %s is upgraded under load, behind a frontend of 0.8 on another host",
  async (name) => {
    const { style, tls, prepare } = KINDS[name] as Kind;
    const program = earlierRelease("9f757db6");
    await using cluster = await Deployment.create({ style, program, namespaces: 3, ...(tls && { tls }) });
    await cluster.network.serveNames();
    await cluster.writeConfig("");
    const flagsOf = (await prepare?.(cluster)) ?? (() => []);
    const options = (n: number): LaunchOptions => ({ peers: PEERS, flags: flagsOf(n) });
    await Promise.all(PEERS.map((n) => cluster.start(n, options(n))));
    await cluster.startFrontend("--servers", PEERS.map((n) => cluster.address(n)).join());
    await waitFor("the frontend serves", () => cluster.put("k", "v").then(() => true));
    const check = (address: string): Promise<FinishedCommand> =>
      cluster.run("check", "--address", address, ...(tls ? ["--tls=root"] : []));
    await waitFor("check passes", async () => (await check(cluster.frontendAddress)).code === 0);

    const stop = new AbortController();
    let written = 0;
    const writing = (async () => {
      while (!stop.signal.aborted) await cluster.put("count", String((written += 1)));
    })();
    const moreWrites = (): Promise<unknown> => {
      const wanted = written + 20;
      return Promise.race([writing, waitFor("more writes succeed", () => written > wanted)]);
    };
    for (const n of PEERS) {
      await cluster.stop([n]);
      await cluster.start(n, { ...options(n), program: EXECUTABLE });
      await cluster.hasCaughtUp(n, 3);
      await moreWrites();
    }
    stop.abort();
    await writing;
    expect(await cluster.get("count")).toBe(String(written));
    await waitFor("check passes", async () => (await check(cluster.clientAddress(0))).code === 0);
  },
);
