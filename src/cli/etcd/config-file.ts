/** Turns etcd's configuration file, in YAML or JSON, into the equivalent flags. */
import { readFileSync } from "node:fs";
import type * as Yaml from "yaml";
import { decodeTextFile } from "../../base/text-encoding.ts";
import type { Parameters } from "../shared/command.ts";
import { UsageError } from "../shared/result.ts";
import { SUPPORTED_FLAGS } from "./flag-table.ts";

export interface RawSetting {
  /** The flag's name, without leading dashes. */
  readonly name: string;
  /** The value, as it would be typed after the flag. */
  readonly valueText: string;
  /** Where the setting came from, for error messages. */
  readonly originDescription: string;
}

const FLAG_DEFINITIONS: Parameters = SUPPORTED_FLAGS;

/** For each section of the config file, a function that maps a key of the section to a flag name. */
const KEY_TO_FLAG_NAME_BY_SECTION: ReadonlyMap<string, (key: string) => string> = new Map([
  [
    "client-transport-security",
    (key) => (/^(?:allowed-|crl-)/.test(key) ? `client-${flagSuffixForTlsSetting(key)}` : key),
  ],
  ["peer-transport-security", (key) => `peer-${flagSuffixForTlsSetting(key)}`],
  ["socket-options", (key) => `socket-${key}`],
  ["discovery-config", (key) => `discovery-${key}`],
]);

function flagSuffixForTlsSetting(key: string): string {
  return key.startsWith("allowed-") ? `cert-${key}` : key;
}

/** Returns the settings of a config file: first the top-level keys, and then the keys of nested sections. Throws UsageError. */
export function settingsInFile(path: string): readonly RawSetting[] {
  const entries = entriesWithLowercaseKeys(parseConfigFile(path), path);
  const plain = entries.filter(([key]) => !KEY_TO_FLAG_NAME_BY_SECTION.has(key));
  const nested = entries.flatMap(([section, content]) => {
    const nameOf = KEY_TO_FLAG_NAME_BY_SECTION.get(section);
    if (nameOf === undefined) return [];
    return entriesWithLowercaseKeys(content, `${section} in ${path}`).map(([key, value]) =>
      yamlValueToSetting(nameOf(key), value, `${section}.${key} in ${path}`),
    );
  });
  const all = [
    ...plain.map(([key, value]) => yamlValueToSetting(key, value, `${key} in ${path}`)),
    ...nested,
  ];
  return all.filter(({ valueText }) => valueText !== "");
}

/** Returns the file's first document, as etcd does. Of two equal keys, the last one counts. */
function parseConfigFile(path: string): unknown {
  // Load the parser lazily, because most members have no such file.
  const { parseAllDocuments } = require("yaml") as typeof Yaml;
  try {
    const text = decodeTextFile(readFileSync(path)).replaceAll(/\r\n?/g, "\n");
    const [document] = parseAllDocuments(text, { merge: true, uniqueKeys: false });
    const [error] = document?.errors ?? [];
    // The message goes on to quote the file, which may hold a password.
    if (error !== undefined) throw new Error(error.message.replace(/:\n.*/s, ""));
    return document?.toJS();
  } catch (error) {
    throw new UsageError(
      `cannot read --config-file ${path}: ${error instanceof Error ? error.message : error}`,
    );
  }
}

/** Returns a mapping's entries with lowercased keys, because etcd matches keys case-insensitively. */
function entriesWithLowercaseKeys(
  value: unknown,
  source: string,
): readonly (readonly [key: string, value: unknown])[] {
  if (value === null || value === undefined) return [];
  if (typeof value !== "object" || Array.isArray(value)) {
    throw new UsageError(`${source} must have keys with values, such as "name: a"`);
  }
  return Object.entries(value).map(([key, each]) => [key.toLowerCase(), each]);
}

function yamlValueToSetting(name: string, value: unknown, source: string): RawSetting {
  const parameter = FLAG_DEFINITIONS[name.replace(/^experimental-/, "")];
  const items = [value ?? []].flat();
  if (items.some((item) => typeof item === "object")) {
    if (parameter !== undefined) throw new UsageError(`${source} must be a value or a list of values`);
    return { name, valueText: JSON.stringify(value), originDescription: source };
  }
  const text = items.join(",").trim();
  if (parameter?.valueNameInHelp === "DURATION" && /^\d+$/.test(text))
    return { name, valueText: `${text}ns`, originDescription: source };
  // etcd parses YAML 1.1, in which yes, no, on, off, y and n are also booleans.
  if (parameter?.valueNameInHelp === null && /^(?:y|yes|on|n|no|off)$/i.test(text)) {
    return { name, valueText: String(/^(?:y|on)/i.test(text)), originDescription: source };
  }
  return { name, valueText: text, originDescription: source };
}
