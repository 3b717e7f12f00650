import { expect, test } from "bun:test";
import { join } from "node:path";
import type { ParsedEtcdSettings } from "../../../src/cli/etcd/flag-table.ts";
import { readEtcdSettings } from "../../../src/cli/etcd/image/image-settings.ts";
import { readInitialRootPassword } from "../../../src/cli/etcd/secrets.ts";
import { temporaryDirectory } from "../temporary-directory.ts";

const OPEN = "ALLOW_NONE_AUTHENTICATION=yes";

/** `words` are flags, variables, "volume:PATH" and "file:PATH:TEXT". In them and in the data directory, "~" is the container's root. */
async function settingsOf(words: string): Promise<ParsedEtcdSettings> {
  await using directory = await temporaryDirectory();
  const root = directory.path;
  const all = words.replaceAll("~", root).split(" ");
  const parts = (kind: string): string[][] =>
    all.filter((word) => word.startsWith(kind)).map((word) => word.split(":"));
  for (const [, path = "", ...text] of parts("file:")) await Bun.write(join(root, path), text.join(": "));
  const volumes = parts("volume:").map(([, path = ""]) => join(root, path));
  const variables = all.filter((word) => /^[A-Z]/.test(word)).map((word) => word.split("="));
  const args = all.filter((word) => word.startsWith("-"));
  const settings = readEtcdSettings(args, Object.fromEntries(variables), { rootDirectory: root, volumes });
  return {
    ...settings,
    flags: { ...settings.flags, "data-dir": settings.flags["data-dir"]?.replace(root, "~") ?? null },
  };
}

test.each([
  [`${OPEN} volume:/bitnami/etcd`, "~/bitnami/etcd/data"],
  [`${OPEN} volume:/bitnami`, "~/bitnami/etcd/data"],
  [`${OPEN} volume:/bitnami/etcd/data`, "~/bitnami/etcd/data"],
  [`${OPEN} volume:/bitnami/etcd ETCD_DATA_DIR=~/data`, "~/bitnami/etcd/data"],
  [`${OPEN} volume:/bitnami/etcd volume:/data ETCD_DATA_DIR=~/data`, "~/data"],
  [
    `${OPEN} volume:/bitnami file:/bitnami/etcd/data/member/db ETCD_DATA_DIR=~/bitnami`,
    "~/bitnami/etcd/data",
  ],
  ["volume:/etcd volume:/bitnami --data-dir=~/etcd", "~/etcd"],
  ["volume:/data.etcd --data-dir=data.etcd", "~/data.etcd"],
  ["volume:/var/lib/etcd --name=a", "~/var/lib/etcd/a.etcd"],
  ["volume:/default.etcd volume:/bitnami/et", "~/default.etcd"],
  [
    `${OPEN} volume:/bitnami file:/var/lib/raftkv/default.etcd/server_0.json`,
    "~/var/lib/raftkv/default.etcd",
  ],
])("with %s, the data is in %s", async (words, directory) => {
  expect((await settingsOf(words)).flags["data-dir"]).toBe(directory);
});

test.each([
  ["", { "listen-client-urls": [{ host: "localhost" }] }],
  [OPEN, { "listen-client-urls": [{ host: "0.0.0.0", port: 2379 }] }],
  ["ETCD_ROOT_PASSWORD=x ALLOW_NONE_AUTHENTICATION=no", { "listen-client-urls": [{ host: "0.0.0.0" }] }],
  ["ETCD_NAME=a ETCD_NAME_FILE=~/name file:/name:b\n ETCD_CERT_FILE=/c", { name: "b", "cert-file": "/c" }],
  [
    "ETCD_CFG_CLIENT_CERT_AUTH=true ETCD_CFG_CLIENT_KEY_FILE=/k",
    { "client-cert-auth": true, "key-file": "/k" },
  ],
  ["file:/opt/bitnami/etcd/conf/etcd.yaml:name:c", { name: "c" }],
  [
    "ETCD_START_FROM_SNAPSHOT=yes ETCD_INIT_SNAPSHOTS_DIR=/s ETCD_INIT_SNAPSHOT_FILENAME=db",
    { restore: "/s/db" },
  ],
  ["ETCD_START_FROM_SNAPSHOT=no ETCD_INIT_SNAPSHOT_FILENAME=db", { restore: null }],
])("the image understands %j", async (words, flags) => {
  expect(await settingsOf(words)).toMatchObject({ flags, unknownEnvVariables: [] });
});

test.each([
  ["volume:/bitnami/etcd", OPEN],
  ["ETCD_ROOT_PASSWORD=", OPEN],
  ["ALLOW_NONE_AUTHENTICATION=no", OPEN],
  ["ETCD_START_FROM_SNAPSHOT=yes", "needs ETCD_INIT_SNAPSHOT_FILENAME"],
  ["ETCD_NAME_FILE=~/missing", "cannot read ETCD_NAME_FILE"],
  ["file:/bitnami/etcd/data/member/db file:/default.etcd/member/db", "choose one with ETCD_DATA_DIR"],
])("the image refuses %s", async (words, text) => {
  await expect(settingsOf(words)).rejects.toThrow(text);
});

test("outside the image, Bitnami's variables open no port", () => {
  const environment = {
    ALLOW_NONE_AUTHENTICATION: "yes",
    ETCD_CFG_NAME: "a",
    ETCD_VERSION: "3",
    ETCD_name: "b",
  };
  expect(readEtcdSettings([], environment)).toMatchObject({
    flags: { insecure: false, "data-dir": null, "listen-client-urls": [{ host: "localhost" }] },
    unknownEnvVariables: ["ETCD_CFG_NAME", "ETCD_name"],
  });
});

test("an unusable password is refused, and Bitnami's own script is left to add root", async () => {
  const { flags } = readEtcdSettings(["--data-dir=/nonexistent"], {});
  await expect(readInitialRootPassword({ ...flags, "root-password-file": "/dev/null" }, {})).rejects.toThrow(
    "is empty",
  );
  await expect(readInitialRootPassword(flags, { ETCD_ROOT_PASSWORD: "é".repeat(513) })).rejects.toThrow(
    "1024 bytes",
  );
  const script = { ETCD_ROOT_PASSWORD: "x", ETCD_DAEMON_USER: "etcd", BITNAMI_ROOT_DIR: "/opt/bitnami" };
  expect(await readInitialRootPassword(flags, script)).toBeNull();
});
