import { expect, test } from "bun:test";
import { join } from "node:path";
import { parseIniText } from "../../../src/base/config/ini-file.ts";
import { CONFIG_INI_SCHEMA } from "../../../src/base/config/settings.ts";

test("config.ini explains every setting and shows its default", async () => {
  const text = await Bun.file(join(import.meta.dir, "../../../config.ini")).text();
  const shown = parseIniText(text.replaceAll(/^;/gm, ""), "config.ini");
  const known = Object.entries(CONFIG_INI_SCHEMA).flatMap(([section, keys]) =>
    Object.entries(keys).map(([key, { default: value }]) => ({ section, key, value })),
  );
  expect(shown).toEqual(known);
});

test("config.ini sets the keys that other programs read, and no others", async () => {
  const text = await Bun.file(join(import.meta.dir, "../../../config.ini")).text();
  const keys = parseIniText(text, "config.ini").map(({ section, key }) => `[${section}] ${key}`);
  expect(keys).toEqual([
    "[Global] base_address",
    "[Servers] base_port",
    "[Servers] base_source_port",
    "[Servers] max_workers",
    "[Servers] persistent_state_path",
    "[Servers] active",
  ]);
});
