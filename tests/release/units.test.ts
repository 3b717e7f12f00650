import { expect, test } from "bun:test";
import { join } from "node:path";

test.each([
  ["raftkv@.service", "raft_state"],
  ["raftkv-backup.service", "."],
])("%s starts only after the volume with its data is mounted", async (name, data) => {
  const text = await Bun.file(`${import.meta.dir}/../../src/release/${name}`).text();
  // systemd ignores the setting outside of [Unit].
  const [unit = "", service = ""] = text.split("[Service]");
  const directory = /^WorkingDirectory=(.+)$/m.exec(service)?.[1] ?? "";
  expect(unit.split("\n")).toContain(`RequiresMountsFor=${join(directory, data)}`);
});

test("the release has every unit", async () => {
  const root = join(import.meta.dir, "../..");
  const units = [...new Bun.Glob("src/release/*.service").scanSync(root)];
  const makefile = await Bun.file(join(root, "Makefile")).text();
  expect(units).toContain("src/release/raftkv-follow.service");
  expect(units.filter((unit) => !makefile.includes(unit))).toEqual([]);
});
