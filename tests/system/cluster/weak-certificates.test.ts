/** The setting for weak certificates reaches every kind of process. */
import { $ } from "bun";
import { HAS_OPENSSL, issueChain } from "../../net/grpc/tls/openssl-chains.ts";
import { Deployment } from "../../harness/deployment.ts";
import { EXECUTABLE } from "../../harness/programs.ts";
import { waitFor } from "../../harness/waiting.ts";
import { needs } from "../../needs.ts";

const ALLOW = "--allow-weak-certificates";
const SHA_1 = { leaf: { signature: "-sha1" } };
const REFUSAL = /signed with \S*sha1.*--allow-weak-certificates/i;

function run(directory: string, address: string, ...args: readonly string[]): Promise<string> {
  return $`${EXECUTABLE} ${args} --address ${address} --tls ${directory} --timeout 60 2>&1`.nothrow().text();
}

needs("OpenSSL 3", HAS_OPENSSL).longTest(
  "members with etcd's flags and commands accept SHA-1 only with the flag",
  async () => {
    await using members = await Deployment.create({ style: "etcd", scheme: "https" });
    const { cert, key, ca } = await issueChain(members.directory, SHA_1);
    const flags = ["", "peer-"].flatMap((side) => [
      `--${side}cert-file=${cert}`,
      `--${side}key-file=${key}`,
      `--${side}trusted-ca-file=${ca}`,
    ]);
    const command = (...args: readonly string[]): Promise<string> =>
      run(members.directory, members.clientAddress(0), ...args);
    members.launch(0, { peers: [0, 1], flags: [...flags, ALLOW] });
    const strict = members.launch(1, { peers: [0, 1], flags });
    await waitFor("m1 logs why it refuses m0", () => REFUSAL.test(strict.output()));
    await waitFor("the command refuses m0", async () => REFUSAL.test(await command("status")));
    await strict.stop("SIGKILL");
    await members.start(1, { peers: [0, 1], flags: [...flags, ALLOW] });
    await waitFor("the command puts a key", async () => (await command(ALLOW, "put", "a", "b")) === "OK\n");
    const restore = ["snapshot", "restore", "backup", `--to=${members.address(0)}`, "--order=none:restore"];
    const sender = members.spawn("sender", [EXECUTABLE, ...restore, "--tls=.", ALLOW]);
    await waitFor("m0 answers the sender of a backup", () => sender.output().includes("belongs to cluster"));
  },
);

needs("OpenSSL 3", HAS_OPENSSL).longTest.each([
  ["config.ini", "[TLS]\nallow_weak_certificates = true\n", []],
  ["the flag", "", [ALLOW]],
])("a frontend, its member and its backup accept SHA-1 with %s", async (_, settings, flags) => {
  await using cluster = await Deployment.create({ settings });
  const { directory, frontendAddress } = cluster;
  await issueChain(directory, SHA_1);
  cluster.launchFrontend("--start=1", "--tls=.", "--backup-to=archive", ...flags);
  await waitFor("the backup runs", async () =>
    (await run(directory, frontendAddress, "status", ALLOW)).includes("the archive has every write"),
  );
});
