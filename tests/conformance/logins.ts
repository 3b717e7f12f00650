/**
 * Clients of etcd log in over TLS, with a certificate and with a password.
 *
 * Each program runs in the directory of a certificate, with the arguments PORT USER PASSWORD; the last two may be empty. It writes
 * "hello" to a key of alice, and prints three lines: the value from a read, the value from a watch (etcdctl: from a command under a
 * lock), and the error for a key that alice may not read.
 */
import { join } from "node:path";
import { $ } from "bun";
import { PATIENT } from "../harness/settings.ts";
import { Deployment } from "../harness/deployment.ts";
import { FRONTEND, PASSWORD, TlsClients } from "../harness/tls-clients.ts";
import { TOOLS } from "../harness/programs.ts";
import { splitAddress } from "../../src/net/grpc/client/client-socket.ts";
import { prepare, PYTHON, report } from "./cases.ts";

const SOURCES = join(import.meta.dir, "login");
const VENV = join(TOOLS, "python-etcd3");
const NODE = join(TOOLS, "node-etcd3");

const PROGRAMS: Readonly<Record<string, readonly string[]>> = {
  etcdctl: ["sh", join(SOURCES, "login.sh")],
  Go: [join(TOOLS, "login")],
  Python: [join(VENV, "bin/python"), join(SOURCES, "login.py")],
  Rust: [join(TOOLS, "etcd-client/target/debug/examples/login")],
  "Node.js": ["node", join(SOURCES, "login.cjs")],
};

const LOGINS = {
  certificate: { certificate: "alice", args: ["", ""] },
  password: { certificate: "guest", args: ["alice", PASSWORD] },
};

/** The programs in Go and Rust must have been built. */
export async function testLogins(): Promise<void> {
  // The package aetcd has no TLS.
  await prepare("etcd3 for Python and Node.js", [
    [PYTHON, "-m", "venv", VENV],
    [join(VENV, "bin/pip"), "install", "etcd3==0.12.0", "protobuf==3.20.3"],
    ["npm", "install", "--prefix", NODE, "--no-audit", "--ignore-scripts", "etcd3@1.1.2"],
  ]);
  await using cluster = await Deployment.create({ settings: PATIENT, tls: true });
  await cluster.startFrontend();
  await cluster.startRaft(3);
  const clients = new TlsClients(cluster);
  await clients.addUsers();
  await logInAt(clients, FRONTEND, "the frontend");
  await logInAt(clients, ((await cluster.leader(3)).id + 1) % 3, "a follower");
}

async function logInAt(clients: TlsClients, id: number, where: string): Promise<void> {
  const env = { PATH: `${TOOLS}:${process.env["PATH"]}`, NODE_PATH: join(NODE, "node_modules") };
  for (const [name, program] of Object.entries(PROGRAMS)) {
    for (const [how, { certificate, args }] of Object.entries(LOGINS)) {
      const command = $`timeout 120 ${[...program]} ${splitAddress(clients.addressOf(id)).port} ${args}`;
      const { stdout, stderr } = await command.cwd(clients.pathOf(certificate)).env(env).nothrow().quiet();
      const isExpected = /^hello\nhello\n.*etcdserver: permission denied/.test(stdout.toString());
      report(`${name} logs in at ${where} with a ${how}`, isExpected ? null : `${stdout}${stderr}`);
    }
  }
}
