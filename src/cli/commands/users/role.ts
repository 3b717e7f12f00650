/** `raftkv role …`: manages roles and their permissions. */
import { escapeUnprintable } from "../../../base/observability/printable.ts";
import type { EtcdPermission } from "../../../client/commands/etcd-client.ts";
import { oneOf } from "../../../base/config/value-reader.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option, optionalArgument } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION, keyToJson, toKeyAndRangeEnd } from "../../shared/keys.ts";
import { successResult, UsageError } from "../../shared/result.ts";
import { renderNames, renderTable } from "../../shared/table.ts";
import { userOrRoleNameReader, utf8TextReader } from "../../shared/values.ts";
import { describeKeys } from "../../../client/commands/key-text.ts";

const ROLE_ARGUMENT = argument(userOrRoleNameReader, "The name of the role");

const PERMISSION_TYPES = { read: "READ", write: "WRITE", readwrite: "READWRITE" } as const;
const ACCESS_TEXT = { READ: "read", WRITE: "write", READWRITE: "read and write" } as const;

const KEY_ARGUMENT = optionalArgument(utf8TextReader, "The key, or the prefix, or the first key of a range");

const RANGE_OPTIONS = {
  prefix: booleanFlag("All keys that begin with KEY"),
  "range-end": option("KEY", utf8TextReader, "All keys from KEY to the last one before this"),
  all: booleanFlag("All keys, instead of KEY"),
  ...BASE64_OPTION,
};

export const roleListCommand = defineClientCommand({
  name: "role list",
  summary: "List the roles",
  defaultTimeoutSeconds: 5,
  async run({ etcd }) {
    const { roles } = await etcd.call("Auth/RoleList", {});
    return successResult(renderNames("ROLE", roles), { roles });
  },
});

export const roleGetCommand = defineClientCommand({
  name: "role get",
  summary: "List the keys that a role allows to read and write",
  arguments: { role: ROLE_ARGUMENT },
  defaultTimeoutSeconds: 5,
  examples: ["role get web"],
  async run({ role, etcd }) {
    const { perm } = await etcd.call("Auth/RoleGet", { role });
    const rows = perm.map((permission) => [ACCESS_TEXT[permission.permType], describeKeys(permission)]);
    const permissions = perm.map(({ permType, key, range_end: end }) => {
      const rangeEnd = end.length === 0 ? null : keyToJson(end);
      return { access: permType.toLowerCase(), key: keyToJson(key), rangeEnd };
    });
    return successResult(renderTable(["MAY", "KEYS"], rows), { role, permissions });
  },
});

export const roleAddCommand = defineClientCommand({
  name: "role add",
  summary: "Create a role",
  details: 'A new role allows nothing, until it gets rights with "raftkv role grant".',
  arguments: { role: ROLE_ARGUMENT },
  defaultTimeoutSeconds: 5,
  examples: ["role add web"],
  async run({ role, etcd }) {
    await etcd.call("Auth/RoleAdd", { name: role });
    return successResult(`created the role ${escapeUnprintable(role)}`, { ok: true, role });
  },
});

export const roleGrantCommand = defineClientCommand({
  name: "role grant",
  summary: "Allow a role to read or write keys",
  details: "If the role has a right to exactly these keys already, the new one replaces it.",
  arguments: {
    role: ROLE_ARGUMENT,
    access: argument(oneOf(["read", "write", "readwrite"]), "read, write or readwrite"),
    key: KEY_ARGUMENT,
  },
  options: RANGE_OPTIONS,
  defaultTimeoutSeconds: 5,
  examples: [
    "role grant web readwrite services/web/ --prefix",
    "role grant web read config",
    "role grant auditor read --all",
  ],
  async run({ role, access, key, etcd, ...options }) {
    // An unset shell variable must not give a right to everything.
    if (key === "") throw new UsageError("KEY must not be empty. For all keys, give --all instead");
    const range = selectedRange(key, options);
    const perm = { permType: PERMISSION_TYPES[access], ...range };
    await etcd.call("Auth/RoleGrantPermission", { name: role, perm });
    const text = `the role ${escapeUnprintable(role)} may ${ACCESS_TEXT[perm.permType]} ${describeKeys(range)}`;
    return successResult(text, { ok: true, role });
  },
});

export const roleRevokeCommand = defineClientCommand({
  name: "role revoke",
  summary: "Take from a role its right to keys",
  details:
    'Give the key and the options with which the right was granted. "raftkv role get" lists the rights.',
  arguments: { role: ROLE_ARGUMENT, key: KEY_ARGUMENT },
  options: RANGE_OPTIONS,
  defaultTimeoutSeconds: 5,
  examples: ["role revoke web services/web/ --prefix"],
  async run({ role, key, etcd, ...options }) {
    const range = selectedRange(key, options);
    await etcd.call("Auth/RoleRevokePermission", { role, ...range });
    return successResult(`the role ${escapeUnprintable(role)} has lost its right to ${describeKeys(range)}`, {
      ok: true,
      role,
    });
  },
});

export const roleDeleteCommand = defineClientCommand({
  name: "role delete",
  summary: "Delete a role, and take it from its users",
  arguments: { role: ROLE_ARGUMENT },
  defaultTimeoutSeconds: 5,
  examples: ["role delete web"],
  async run({ role, etcd }) {
    await etcd.call("Auth/RoleDelete", { role });
    return successResult(`deleted the role ${escapeUnprintable(role)}`, { ok: true, role });
  },
});

type KeyRange = Pick<EtcdPermission, "key" | "range_end">;

interface RangeOptions {
  readonly prefix: boolean;
  readonly "range-end": string | null;
  readonly all: boolean;
  readonly base64: boolean;
}

/** Returns the key range that KEY and the range flags select. Throws UsageError. */
function selectedRange(
  text: string | null,
  { prefix, "range-end": end, all, base64 }: RangeOptions,
): KeyRange {
  if (all && (text ?? end) !== null) throw new UsageError("--all excludes KEY and --range-end");
  if (all) return selectedRange("", { prefix: true, "range-end": null, all: false, base64 });
  if (text === null) throw new UsageError("KEY is missing: give a key, a prefix with --prefix, or --all");
  if (prefix && end !== null) throw new UsageError("--prefix and --range-end exclude each other");
  if (text === "" && !prefix) throw new UsageError("KEY must not be empty without --prefix");
  const key = argumentBytes(text, base64);
  return { range_end: argumentBytes(end ?? "", base64), ...toKeyAndRangeEnd(key, prefix) };
}
