/** Runs the tests of users and roles that come with the clients for Go and Node.js. */
import { cp } from "node:fs/promises";
import { join } from "node:path";
import { $ } from "bun";
import { EXECUTABLE, TOOLS } from "../harness/programs.ts";
import { Deployment } from "../harness/deployment.ts";
import { prepare, report, run } from "./cases.ts";

const GO_MODULE = "go.etcd.io/etcd/tests/v3";
const GO_VERSION = "v3.7.4";
const GO_FILES = {
  integration: ["v3_auth_test.go"],
  "integration/clientv3": ["user_test.go", "mirror_auth_test.go"],
};

/** 1.0.2 is the last archive of etcd3 that contains its tests. */
const NODE_PACKAGES = [
  "etcd3@1.1.2",
  "etcd3-tests@npm:etcd3@1.0.2",
  "mocha@10.8.2",
  "chai@4.5.0",
  "chai-as-promised@7.1.2",
  "chai-subset@1.6.0",
];

const THREE = [0, 1, 2];

/** Runs each test against a new cluster, because it leaves authentication enabled. */
export async function testGoAuth(): Promise<void> {
  const directory = join(TOOLS, "go-auth");
  for (const path of ["go.mod", "go.sum", "conformance/go/integration"])
    await cp(join(import.meta.dir, "..", path), join(directory, path), { recursive: true });
  const { Dir: source } = await $`go mod download -json ${GO_MODULE}@${GO_VERSION}`.cwd(directory).json();
  for (const [folder, files] of Object.entries(GO_FILES)) {
    const cwd = join(directory, "upstream", folder);
    for (const file of files) {
      const text = await Bun.file(join(source, folder, file)).text();
      const adapted = text
        .replace(`${GO_MODULE}/framework/`, "raftkv/tests/conformance/go/")
        .replaceAll("eqErrGRPC", "integration.SameError");
      await Bun.write(join(cwd, file), adapted);
    }
    const program = join(cwd, "tests");
    await prepare(folder, [["go", "test", "-mod=mod", "-vet=off", "-c", "-o", program]], { cwd });
    for (const name of (await $`${program} -test.list .`.text()).trim().split("\n")) {
      await using members = await Deployment.create({ style: "etcd" });
      await members.bootstrap(THREE);
      const env = { ENDPOINTS: THREE.map((n) => members.clientUrl(n)).join() };
      report(`Go: ${name}`, await run([program, "-test.timeout=2m", `-test.run=^${name}$`], { env }));
    }
  }
}

/** Runs the tests over TLS, without which this client sends no password. */
export async function testNodeAuth(): Promise<void> {
  const directory = join(TOOLS, "node-auth");
  await prepare("the tests of etcd3", [
    ["npm", "install", "--prefix", directory, "--no-audit", "--ignore-scripts", ...NODE_PACKAGES],
  ]);
  const cwd = join(directory, "node_modules/etcd3");
  await cp(`${cwd}-tests/lib/src/test`, join(cwd, "lib/test"), { recursive: true });
  // The retry library of the client has renamed this policy since 1.0.2.
  const util = Bun.file(join(cwd, "lib/test/util.js"));
  await util.write((await util.text()).replaceAll("Policy.noop", "noop"));

  await using members = await Deployment.create({ style: "etcd", scheme: "https" });
  await $`${EXECUTABLE} cert server localhost`.cwd(members.directory).quiet();
  const files = {
    "ca.crt": "certs/ca.crt",
    "tls.crt": "certs/etcd0.localhost.crt",
    "tls.key": "private/etcd0.localhost.key",
  };
  for (const [from, to] of Object.entries(files)) {
    await cp(join(members.directory, "server", from), join(cwd, "src/test/certs", to));
  }
  const flags = ["--cert-file=server/tls.crt", "--key-file=server/tls.key", "--peer-auto-tls"];
  await members.bootstrap(THREE, { flags });
  const env = { ETCD_ADDR: members.clientAddress(0).replace("127.0.0.1", "localhost") };
  const mocha = [
    join(directory, "node_modules/.bin/mocha"),
    "--no-config",
    "--no-package",
    "--exit",
    "--timeout=60000",
  ];
  report(
    "Node.js: roles and auth",
    await run([...mocha, "lib/test/_setup.js", "lib/test/roles.test.js"], { cwd, env }),
  );
}
