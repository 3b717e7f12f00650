/** The file that has set a password also logs in, however an editor has saved it. */
import { expect } from "bun:test";
import { Deployment } from "../../harness/deployment.ts";
import { earlierRelease } from "../../harness/programs.ts";
import { longTest } from "../../long-test.ts";

const PASSWORD = "pass wörd";
const FILES = {
  "a byte order mark": Buffer.from(`\uFEFF${PASSWORD}\r\n`),
  "UTF-16LE": Buffer.from(`\uFEFF${PASSWORD}\r\n`, "utf16le"),
  "UTF-16BE": Buffer.from(`\uFEFF${PASSWORD}\r\n`, "utf16le").swap16(),
  "a second line": Buffer.from(`${PASSWORD}\nrotated in May\n`),
  "an empty first line": Buffer.from(`\n${PASSWORD}\r`),
};
const flags = ["--root-password-file=password"];

async function putAs(cluster: Deployment, ...login: string[]): Promise<string> {
  const { stdout, stderr } = await cluster.run(
    "put",
    "k",
    "v",
    "--address",
    cluster.clientAddress(0),
    ...login,
  );
  return (stdout + stderr).trim();
}

for (const [form, bytes] of Object.entries(FILES)) {
  longTest(`a file with ${form} sets the password that an editor shows, and logs in`, async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await Bun.write(`${cluster.directory}/password`, bytes);
    const member = await cluster.start(0, { flags });
    expect(await putAs(cluster, "--user=root", "--password-file=password")).toBe("OK");
    expect(await putAs(cluster, `--user=root:${PASSWORD}`)).toBe("OK");
    expect(await putAs(cluster, "--user=root:pass")).not.toBe("OK");
    expect(member.output().includes("several lines")).toBe(form === "a second line");
  });

  longTest(`a password that release 0.5 has set from a file with ${form} stays usable`, async () => {
    await using cluster = await Deployment.create({ style: "etcd" });
    await Bun.write(`${cluster.directory}/password`, bytes);
    await cluster.start(0, { flags, program: earlierRelease("95f98a20") });
    expect(await putAs(cluster, "--user=root", "--password-file=password")).toBe("OK");
    await cluster.stop([0]);
    await cluster.start(0, { flags });
    expect(await putAs(cluster, "--user=root", "--password-file=password")).toBe("OK");
  });
}
